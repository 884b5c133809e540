//! Makefiles with explicit rules and plain variables.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use super::Planner;
use crate::{Files, Node, Scope, Step, shell, text};

const SUBSTITUTIONS_MAX: usize = 200;
const LINE_BYTES_MAX: usize = 8192;
const INCLUDES_MAX: usize = 32;
/// Test runners read their options from these.
const RUNNER_VARIABLES: [&str; 3] = ["GOFLAGS", "MOCHA_OPTIONS", "PYTEST_ADDOPTS"];

/// Text that is only a guess if some part of it can only be worked out by running something.
#[derive(Debug, Clone)]
pub(super) struct Expansion {
    pub text: String,
    pub is_certain: bool,
}

impl Expansion {
    pub(super) fn certain(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_certain: true }
    }

    pub(super) fn guess(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_certain: false }
    }
}

#[derive(Default)]
struct Rule {
    prerequisites: Vec<String>,
    recipe: Vec<String>,
    is_conditional: bool,
}

struct Makefile<'a> {
    files: &'a dyn Files,
    /// The names that the command itself exports, which can change any recipe.
    exported: HashSet<&'a str>,
    overrides: HashMap<&'a str, &'a str>,
    variables: HashMap<String, Expansion>,
    rules: HashMap<String, Rule>,
    first_target: Option<String>,
    exports: Vec<String>,
    /// The number of conditions around the current line.
    conditions: u32,
    included: Vec<PathBuf>,
    /// Whether a file such as `.env` was included. Its values must not end up in a derived command.
    has_local_settings: bool,
    is_certain: bool,
}

impl Makefile<'_> {
    fn parse(&mut self, planner: &mut Planner<'_>, dir: &Path, source: &str) -> Option<()> {
        let mut targets: Vec<String> = Vec::new();
        for line in source.replace("\\\n", " ").lines() {
            if let Some(command) = line.strip_prefix('\t') {
                planner.cost += command.len() * targets.len() / LINE_BYTES_MAX;
                for target in &targets {
                    let rule = self.rules.get_mut(target)?;
                    rule.recipe.push(command.to_owned());
                    rule.is_conditional |= self.conditions > 0;
                }
                continue;
            }
            let line = text::before(line, "#").trim();
            if line.contains('$') {
                planner.spend(0)?;
            }
            match line.split([' ', '\t', '(', ':']).next()? {
                "" | "else" | ".PHONY" => continue,
                "ifeq" | "ifneq" | "ifdef" | "ifndef" => self.conditions += 1,
                "endif" => self.conditions = self.conditions.saturating_sub(1),
                keyword @ ("include" | "-include" | "sinclude")
                    if !line[keyword.len()..].trim_start().starts_with([':', '=', '?', '+']) =>
                {
                    self.include(planner, dir, keyword, &line[keyword.len()..])?;
                    continue;
                }
                "define" | "override" | ".ONESHELL" | ".IGNORE" => self.is_certain = false,
                "export" | ".EXPORT_ALL_VARIABLES" => self.exports.push(line.to_owned()),
                "MAKEFLAGS" if line.contains("-j") => self.is_certain = false,
                _ if line.starts_with("$(eval") => self.is_certain = false,
                _ => {}
            }
            if let Some((left, value)) =
                line.split_once('=').filter(|(left, _)| !left.trim_end_matches(':').contains(':'))
            {
                self.assign(left.trim_start_matches("export "), value.trim());
            } else if let Some((names, rest)) = line.split_once(':') {
                targets = self.expand(names).text.split_whitespace().take(64).map(str::to_owned).collect();
                planner.cost += rest.len() * targets.len() / LINE_BYTES_MAX;
                for target in &targets {
                    if !target.starts_with(['.', '%']) {
                        self.first_target.get_or_insert_with(|| target.clone());
                    }
                    let rule = self.rules.entry(target.clone()).or_default();
                    let prerequisites = text::before(rest, ";").trim();
                    rule.prerequisites.extend((!prerequisites.is_empty()).then(|| prerequisites.to_owned()));
                    rule.recipe.extend(rest.split_once(';').map(|(_, command)| command.to_owned()));
                    rule.is_conditional |= self.conditions > 0;
                }
            }
        }
        Some(())
    }

    fn include(&mut self, planner: &mut Planner<'_>, dir: &Path, keyword: &str, names: &str) -> Option<()> {
        let existing = names.trim().strip_prefix("$(wildcard ").and_then(|rest| rest.strip_suffix(')'));
        let is_optional = keyword != "include" || existing.is_some() || self.conditions > 0;
        let names = self.expand(existing.unwrap_or(names));
        self.is_certain &= names.is_certain && !names.text.contains(['$', '?', '[', '~']);
        for name in names.text.split_whitespace() {
            for path in planner.glob(dir, name) {
                let is_new = self.included.len() < INCLUDES_MAX && !self.included.contains(&path);
                let source = if is_new { planner.read(&path) } else { None };
                self.is_certain &= source.is_some() || is_optional && !self.files.is_file(&path);
                self.has_local_settings |= source.is_some() && (is_optional || name.contains("env"));
                self.included.extend(is_new.then_some(path));
                self.parse(planner, dir, &source.unwrap_or_default())?;
            }
        }
        Some(())
    }

    fn assign(&mut self, left: &str, value: &str) {
        let name = left.trim_end_matches([':', '?', '+', '!']).trim();
        let mut value = match left.chars().next_back() {
            // The first branch of a condition is the best guess.
            _ if self.conditions > 0 && self.variables.contains_key(name) => self.value(name),
            Some('?') if self.variables.contains_key(name) || self.files.has_variable(name) => {
                self.value(name)
            }
            Some('+') => {
                let old = self.value(name);
                Expansion { text: format!("{} {value}", old.text), ..old }
            }
            Some(':') => {
                let now = self.expand(value);
                Expansion { text: now.text.replace('$', "$$"), ..now }
            }
            Some('!') => Expansion::guess(format!("$$({value})")),
            _ => Expansion::certain(value),
        };
        value.is_certain &= self.conditions == 0 && !self.exported.contains(name);
        let fits = value.text.len() <= LINE_BYTES_MAX / 2;
        self.variables.insert(name.to_owned(), if fits { value } else { Expansion::guess("") });
    }

    fn value(&self, name: &str) -> Expansion {
        if let Some(value) = self.overrides.get(name) {
            return Expansion::certain(*value);
        }
        match (self.variables.get(name), name) {
            (Some(value), _) => value.clone(),
            (None, "MAKE") => Expansion::certain("make"),
            (None, "RM") => Expansion::certain("rm -f"),
            (None, "CURDIR" | "PWD") => Expansion::certain("$$PWD"),
            _ if !shell::is_name(name) || self.exported.contains(name) => {
                Expansion::guess(format!("$$({name})"))
            }
            // The shell expands it, so that no value from the environment ends up in a command's text.
            _ if self.files.has_variable(name) => Expansion::certain(format!("$${{{name}}}")),
            _ => Expansion::certain(""),
        }
    }

    fn expand(&self, line: &str) -> Expansion {
        let mut expanded = Expansion::certain("");
        let mut pending = line.to_owned();
        for _ in 0..SUBSTITUTIONS_MAX {
            let Some((start, rest)) = pending.split_once('$') else { break };
            if expanded.text.len() + pending.len() > LINE_BYTES_MAX {
                break;
            }
            expanded.text.push_str(start);
            pending = match rest.strip_prefix(['(', '{']).and_then(|rest| rest.split_once([')', '}'])) {
                Some((name, rest)) => {
                    let value = self.value(name);
                    expanded.is_certain &= value.is_certain;
                    value.text + rest
                }
                None => {
                    expanded.text.push('$');
                    expanded.is_certain &= rest.starts_with('$');
                    rest.strip_prefix('$').unwrap_or(rest).to_owned()
                }
            };
        }
        Expansion {
            text: expanded.text + &pending,
            is_certain: expanded.is_certain && !pending.contains('$'),
        }
    }
}

impl Planner<'_> {
    pub(super) fn make(&mut self, step: &Step) -> Option<()> {
        let outer = step.inner_scope();
        let mut scope = Scope { is_in_make: true, ..outer.clone() };
        let mut names = vec!["GNUmakefile", "makefile", "Makefile"];
        let mut goals = Vec::new();
        let mut overrides = HashMap::new();
        let mut args = step.args();
        while let Some(arg) = args.next() {
            match arg.split_once('=').unwrap_or((arg, "")) {
                ("-C" | "--directory", "") => scope.change_dir(args.next()?),
                ("--directory", dir) => scope.change_dir(dir),
                ("-f", _) => names = vec![args.next()?],
                ("-s" | "--silent" | "--no-print-directory" | "-B", _) => {}
                _ if arg.starts_with(['-', '$']) || arg.parse::<u32>().is_ok() => {
                    self.nodes.push(Node::Unclear)
                }
                (name, value) if arg.contains('=') => _ = overrides.insert(name, value),
                _ => goals.push(arg.to_owned()),
            }
        }
        let words = outer.setup.iter().flat_map(|line| line.split(' '));
        let mut file = Makefile {
            files: self.files,
            exported: words.filter_map(|word| Some(word.split_once('=')?.0)).collect(),
            exports: overrides.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            overrides,
            variables: HashMap::new(),
            rules: HashMap::new(),
            first_target: None,
            conditions: 0,
            included: Vec::new(),
            has_local_settings: false,
            is_certain: true,
        };
        let source = names.iter().find_map(|name| self.read(&scope.dir.join(name)));
        file.parse(self, &scope.dir, &source.unwrap_or_default())?;
        // Make creates a missing file that it includes, if it has a rule for it.
        let is_generated = |target: &String| {
            let path = crate::join(&scope.dir, target);
            file.included.contains(&path) && !self.files.is_file(&path)
        };
        self.unclear_if(!file.is_certain || file.rules.keys().any(is_generated));
        scope.is_repeatable &= file.exports.is_empty()
            && !file.has_local_settings
            && !file.variables.keys().any(|name| name == "SHELL" || self.files.has_variable(name));
        if !scope.is_repeatable {
            scope.setup.extend(
                RUNNER_VARIABLES
                    .iter()
                    .filter_map(|name| Some(format!("{name}={}", file.variables.get(*name)?.text))),
            );
        }
        scope.setup.append(&mut file.exports);
        if goals.is_empty() {
            let default = file.variables.get(".DEFAULT_GOAL");
            self.unclear_if(default.is_some_and(|goal| !goal.is_certain));
            goals.push(
                default
                    .map(|goal| &goal.text)
                    .or(file.first_target.as_ref())
                    .map_or("build", String::as_str)
                    .to_owned(),
            );
        }
        let mut made = HashSet::new();
        for goal in goals {
            if file.rules.contains_key(&goal) {
                self.target(&file, &goal, &scope, &mut made)?;
            } else {
                self.nodes.push(Node::Missing(goal));
            }
        }
        Some(())
    }

    fn target(
        &mut self,
        file: &Makefile<'_>,
        name: &str,
        scope: &Scope,
        made: &mut HashSet<String>,
    ) -> Option<()> {
        if name == "|" || !made.insert(name.to_owned()) {
            return Some(());
        }
        let mut scope = self.descend(scope, file.rules.len())?;
        let is_file = self.files.is_file(&crate::join(&scope.dir, name));
        let Some(rule) = file.rules.get(name) else {
            self.unclear_if(!is_file);
            return Some(());
        };
        let has_implicit_recipe = rule.recipe.is_empty()
            && file.rules.keys().any(|target| {
                target
                    .split_once('%')
                    .is_some_and(|(start, end)| name.starts_with(start) && name.ends_with(end))
            });
        let prerequisites = file.expand(&rule.prerequisites.join(" "));
        self.unclear_if(
            rule.is_conditional
                || has_implicit_recipe
                || rule.prerequisites.len() > 1
                || !prerequisites.is_certain,
        );
        for prerequisite in prerequisites.text.split_whitespace() {
            self.target(file, prerequisite, &scope, made)?;
        }
        // Make may skip the recipe of a file.
        scope.is_repeatable &= !is_file;
        self.recipe(name, rule.recipe.iter().map(|line| file.expand(&line.replacen("$@", name, 16))), scope);
        Some(())
    }

    /// Each line has a shell of its own, and can begin with `@`, or with `-` to ignore its failure.
    pub(super) fn recipe(&mut self, name: &str, lines: impl Iterator<Item = Expansion>, mut scope: Scope) {
        self.named(name, |this| {
            for line in lines {
                this.spend(0)?;
                this.unclear_if(!line.is_certain);
                scope.is_repeatable &= !line.text.trim_start_matches(['@', ' ']).starts_with('-');
                this.script(line.text.trim_start_matches(['@', '+', '-', ' ', '\t']), &scope);
            }
            Some(())
        });
    }
}
