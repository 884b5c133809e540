//! Makefiles with explicit rules and plain variables.

use std::collections::{HashMap, HashSet};

use super::{DEPTH_MAX, Planner, SCRIPT_BYTES_MAX, Scope, Step, inner_scope};
use crate::text;

const SUBSTITUTIONS_MAX: usize = 200;

#[derive(Default)]
struct Rule<'a> {
    prerequisites: Vec<&'a str>,
    recipe: Vec<&'a str>,
    is_conditional: bool,
}

#[derive(Default)]
struct Makefile<'a> {
    /// `None` is a value that only make can work out.
    variables: HashMap<&'a str, Option<String>>,
    rules: HashMap<String, Rule<'a>>,
    first_target: Option<String>,
    exports: Vec<String>,
}

impl<'a> Makefile<'a> {
    fn parse(source: &'a str) -> Option<Self> {
        let mut file = Self::default();
        let mut targets: Vec<String> = Vec::new();
        let mut conditions = 0_u32;
        for line in source.lines() {
            if let Some(command) = line.strip_prefix('\t') {
                for target in &targets {
                    let rule = file.rules.get_mut(target)?;
                    rule.recipe.push(command);
                    rule.is_conditional |= conditions > 0;
                }
                continue;
            }
            let line = text::before(line, "#").trim();
            match line.split([' ', '(', ':']).next()? {
                "" | "else" | ".PHONY" => continue,
                "ifeq" | "ifneq" | "ifdef" | "ifndef" => conditions += 1,
                "endif" => conditions = conditions.checked_sub(1)?,
                "include" | "-include" | "sinclude" | "define" | "override" | ".ONESHELL" | ".IGNORE" => {
                    return None;
                }
                "export" | ".EXPORT_ALL_VARIABLES" => file.exports.push(line.to_owned()),
                "MAKEFLAGS" if line.contains("-j") => return None,
                _ if line.starts_with("$(eval") => return None,
                _ => {}
            }
            if let Some((left, value)) =
                line.split_once('=').filter(|(left, _)| !left.trim_end_matches(':').contains(':'))
            {
                file.assign(left.trim_start_matches("export "), (conditions == 0).then_some(value.trim()));
            } else if let Some((names, rest)) = line.split_once(':') {
                targets = file
                    .expand(names)
                    .unwrap_or_default()
                    .split_whitespace()
                    .take(64)
                    .map(str::to_owned)
                    .collect();
                for target in &targets {
                    if !target.starts_with(['.', '%']) {
                        file.first_target.get_or_insert_with(|| target.clone());
                    }
                    let rule = file.rules.entry(target.clone()).or_default();
                    rule.prerequisites.push(text::before(rest, ";"));
                    rule.recipe.extend(rest.split_once(';').map(|(_, command)| command));
                    rule.is_conditional |= conditions > 0;
                }
            }
        }
        Some(file)
    }

    fn assign(&mut self, left: &'a str, value: Option<&str>) {
        let name = left.trim_end_matches([':', '?', '+', '!']).trim();
        let value = value.and_then(|value| match left.chars().next_back()? {
            '?' if self.variables.contains_key(name) || std::env::var_os(name).is_some() => self.value(name),
            '+' => Some(format!("{} {value}", self.value(name)?)),
            ':' => Some(self.expand(value)?.replace('$', "$$")),
            '!' => None,
            _ => Some(value.to_owned()),
        });
        self.variables.insert(name, value.filter(|value| value.len() <= 4096));
    }

    fn value(&self, name: &str) -> Option<String> {
        match (self.variables.get(name), name) {
            (Some(value), _) => value.clone(),
            (None, "MAKE") => Some("make".to_owned()),
            (None, "RM") => Some("rm -f".to_owned()),
            (None, "CURDIR" | "PWD") => Some("$$PWD".to_owned()),
            // The shell expands it, so that no value from the environment ends up in a command's text.
            _ if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => None,
            _ if std::env::var_os(name).is_some() => Some(format!("$${{{name}}}")),
            _ => Some(String::new()),
        }
    }

    fn expand(&self, line: &str) -> Option<String> {
        let mut expanded = String::new();
        let mut pending = line.to_owned();
        for _ in 0..SUBSTITUTIONS_MAX {
            let Some((start, rest)) = pending.split_once('$') else { return Some(expanded + &pending) };
            expanded.push_str(start);
            pending = if let Some(rest) = rest.strip_prefix('$') {
                expanded.push('$');
                rest.to_owned()
            } else {
                let (name, rest) = rest.strip_prefix(['(', '{'])?.split_once([')', '}'])?;
                self.value(name)? + rest
            };
            if expanded.len() + pending.len() > 8192 {
                break;
            }
        }
        None
    }
}

impl Planner<'_> {
    pub(super) fn make(&mut self, step: &Step) -> Option<()> {
        let mut scope = Scope { is_in_make: true, ..inner_scope(step) };
        let mut names = vec!["GNUmakefile", "makefile", "Makefile"];
        let mut goals = Vec::new();
        let mut overrides = Vec::new();
        let mut args = step.args();
        while let Some(arg) = args.next() {
            match arg {
                "-C" => scope.change_dir(args.next()?)?,
                "-f" => names = vec![args.next()?],
                "-s" | "--silent" | "--no-print-directory" | "-B" => {}
                _ if arg.starts_with('-') => return None,
                _ if arg.contains('=') => overrides.push(arg),
                _ => goals.push(arg.to_owned()),
            }
        }
        let source = names
            .iter()
            .find_map(|name| self.tree.read(&scope.dir.join(name)))
            .filter(|source| source.len() <= SCRIPT_BYTES_MAX)?
            .replace("\\\n", " ");
        let mut file = Makefile::parse(&source)?;
        // Variables that the command itself exports can change any recipe.
        let mut exported = scope
            .setup
            .iter()
            .flat_map(|line| line.split(' '))
            .filter_map(|word| Some(word.split_once('=')?.0));
        if exported
            .any(|name| source.contains(&format!("$({name})")) || source.contains(&format!("${{{name}}}")))
        {
            return None;
        }
        for assignment in overrides {
            let (name, value) = assignment.split_once('=')?;
            file.assign(name, Some(value));
            file.exports.push(assignment.to_owned());
        }
        scope.is_repeatable &= file.exports.is_empty()
            && !file.variables.keys().any(|name| *name == "SHELL" || std::env::var_os(name).is_some());
        scope.setup.append(&mut file.exports);
        if goals.is_empty() {
            goals.push(file.variables.get(".DEFAULT_GOAL").unwrap_or(&file.first_target).clone()?);
        }
        let mut made = HashSet::new();
        goals.iter().try_for_each(|goal| self.target(&file, goal, &scope, &mut made))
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
        let Some(rule) = file.rules.get(name) else { return scope.dir.join(name).is_file().then_some(()) };
        let has_implicit_recipe = rule.recipe.is_empty()
            && file.rules.keys().any(|target| {
                target
                    .split_once('%')
                    .is_some_and(|(start, end)| name.starts_with(start) && name.ends_with(end))
            });
        if rule.is_conditional
            || has_implicit_recipe
            || scope.depth > DEPTH_MAX
            || rule.prerequisites.iter().filter(|list| !list.trim().is_empty()).count() > 1
        {
            return None;
        }
        let mut scope = Scope { depth: scope.depth + 1, ..scope.clone() };
        for prerequisite in file.expand(&rule.prerequisites.join(" "))?.split_whitespace() {
            self.target(file, prerequisite, &scope, made)?;
        }
        // Make may skip the recipe of a file.
        scope.is_repeatable &= !scope.dir.join(name).is_file();
        for line in &rule.recipe {
            let line = file.expand(&line.replacen("$@", name, 16))?;
            scope.is_repeatable &= !line.trim_start_matches(['@', ' ']).starts_with('-');
            self.script(line.trim_start_matches(['@', '+', '-', ' ', '\t']), &scope)?;
        }
        Some(())
    }
}
