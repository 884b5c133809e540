//! Changes the options of the programs that a command runs, even if it reaches them through scripts.

use std::path::Path;

use crate::shell::{self, OnFailure};
use crate::{Files, Kind, Node, PackageCommand, Plan, Runner, Step, TaskRunner, ini_value, text};

/// These are on `PATH` outside a package script too.
const GLOBAL_PROGRAMS: &str = "npm pnpm yarn npx node cargo go make just echo";
/// A package script finds these in `node_modules`.
const LOCAL_PROGRAMS: &str = "turbo jest mocha vitest eslint prettier tsc";

/// A change to one step's command line.
#[derive(Debug, Default)]
pub struct Edit {
    pub added: Vec<String>,
    /// Indices of words.
    pub removed: Vec<usize>,
}

impl Edit {
    pub fn adding<'a>(options: impl IntoIterator<Item = &'a str>) -> Self {
        Self { added: options.into_iter().map(str::to_owned).collect(), removed: Vec::new() }
    }

    fn apply(&self, step: &Step) -> Vec<String> {
        let position = match step.kind {
            // pnpm gives whatever follows the name of a script to that script.
            Kind::Workspace(TaskRunner::Pnpm) => usize::from(step.args().next() == Some("-r")),
            _ => step.own_args().count(),
        };
        let (start, end) = step.words.split_at(step.start + 1 + position);
        let kept = |offset: usize, words: &[shell::Word]| -> Vec<String> {
            let words =
                words.iter().enumerate().filter(|(index, _)| !self.removed.contains(&(offset + index)));
            words.map(|(_, word)| word.raw.clone()).collect()
        };
        [kept(0, start), self.added.clone(), kept(start.len(), end)].concat()
    }
}

/// Rewrites commands that run in `dir`.
pub struct Amender<'a> {
    pub files: &'a dyn Files,
    pub dir: &'a Path,
    /// Returns `None` for a step that needs no change.
    pub edit: &'a dyn Fn(&Step) -> Option<Edit>,
}

impl std::fmt::Debug for Amender<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Amender").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Amender<'_> {
    /// Edits the programs that the command calls itself, and those to which it can pass arguments.
    pub fn pass_options(&self, command: &str) -> String {
        self.replace_steps(command, |_| None)
    }

    /// Like [`Self::pass_options`], but replaces a script by its commands if there is no other way.
    pub fn pass_or_inline(&self, command: &str) -> String {
        self.replace_steps(command, |step| {
            let mut parts = Vec::new();
            self.inline(&step.inner, step.scope.setup.len(), &mut parts)
                .filter(|()| step.kind == Kind::Caller)?;
            let (_, earlier) = parts.split_last()?;
            let is_chain = earlier.iter().all(|(_, on_failure)| *on_failure == OnFailure::Stop);
            let source = Vec::from_iter(parts.iter().map(|(source, _)| source.as_str())).join(" && ");
            let needs_subshell = parts.len() > 1 && shell::source(&step.words) != command;
            is_chain.then(|| if needs_subshell { format!("({source})") } else { source })
        })
    }

    fn replace_steps(&self, command: &str, fallback: impl Fn(&Step) -> Option<String>) -> String {
        let plan = Plan::of(self.files, self.dir, command);
        let mut amended = command.to_owned();
        if plan.steps().iter().any(|step| step.kind == Kind::Opaque) {
            return amended;
        }
        // From the end, so that the offsets of the other steps stay valid.
        for node in plan.nodes.iter().rev() {
            let Node::Step(step) = node else { continue };
            let (Some(first), Some(last)) = (step.words.first(), step.words.last()) else { continue };
            let span = first.offset..last.offset + last.raw.len();
            if step.redirections.iter().any(|word| span.contains(&word.offset)) {
                continue;
            }
            let Some(edit) = self.first_edit(step) else { continue };
            let with = |source: &str| format!("{}{source}{}", &command[..span.start], &command[span.end..]);
            let passed = || {
                let candidates =
                    [" ", " -- "].map(|gap| [shell::source(&step.words), edit.added.join(" ")].join(gap));
                candidates.into_iter().find(|source| self.edits_exactly(node, &plan, &with(source)))
            };
            let direct = (self.edit)(step).map(|edit| edit.apply(step).join(" "));
            if let Some(source) = direct.or_else(passed).or_else(|| fallback(step)) {
                amended.replace_range(span, &source);
            }
        }
        amended
    }

    fn first_edit(&self, step: &Step) -> Option<Edit> {
        (self.edit)(step).or_else(|| all_steps(&step.inner).into_iter().find_map(self.edit))
    }

    /// Whether `command` runs the same programs as `plan`, with the edits of the steps in `node` and no other change.
    fn edits_exactly(&self, node: &Node, plan: &Plan, command: &str) -> bool {
        let new_plan = Plan::of(self.files, self.dir, command);
        let index = plan.nodes.iter().position(|other| std::ptr::eq(other, node));
        let Some(new_node) = index.and_then(|index| new_plan.nodes.get(index)) else { return false };
        let old = all_steps(std::slice::from_ref(node));
        let new = all_steps(std::slice::from_ref(new_node));
        let raw = |step: &Step| Vec::from_iter(step.words.iter().map(|word| word.raw.clone()));
        let is_right = |(old, new): (&&Step, &&Step)| match (self.edit)(old) {
            Some(edit) => edit.apply(old) == raw(new),
            None => {
                matches!(old.kind, Kind::Caller | Kind::Workspace(_))
                    && old.has_only_tasks() == new.has_only_tasks()
                    || raw(old) == raw(new)
            }
        };
        old.len() == new.len()
            && plan.steps().len() == new_plan.steps().len()
            && old.iter().zip(&new).all(is_right)
    }

    /// Adds shell source for each step, and looks only into those that contain an edit. `known` lines of setup have already run.
    fn inline(&self, nodes: &[Node], known: usize, parts: &mut Vec<(String, OnFailure)>) -> Option<()> {
        for node in nodes {
            match node {
                Node::Script(_, nodes) => self.inline(nodes, known, parts)?,
                Node::Builtin(_) => {}
                Node::Step(step) if step.kind == Kind::Caller && self.first_edit(step).is_some() => {
                    self.inline(&step.inner, known, parts)?;
                }
                Node::Step(step) => {
                    let mut words = (self.edit)(step).unwrap_or_default().apply(step);
                    let mut step = Step { inner: Vec::new(), ..step.clone() };
                    let setup = step.scope.setup.split_off(known);
                    let is_of_package = |line: &String| {
                        line.starts_with("export npm_") || line.ends_with("node_modules/.bin:$PATH\"")
                    };
                    let first = step.words.iter().position(|word| !word.is_assignment())?;
                    if setup.iter().any(is_of_package) && !text::is_in(&words[first], GLOBAL_PROGRAMS) {
                        text::is_in(&words[first], LOCAL_PROGRAMS)
                            .then(|| words.insert(first, "npx".to_owned()))?;
                    }
                    step.scope.setup = setup.into_iter().filter(|line| !is_of_package(line)).collect();
                    parts.push((step.in_scope(&words.join(" "))?, step.on_failure));
                }
                _ => return None,
            }
        }
        Some(())
    }
}

/// Every step, each before those that it runs.
fn all_steps(nodes: &[Node]) -> Vec<&Step> {
    let mut steps = Vec::new();
    for node in nodes {
        match node {
            Node::Step(step) => steps.extend([step].into_iter().chain(all_steps(&step.inner))),
            Node::Script(_, nodes) => steps.extend(all_steps(nodes)),
            Node::Task(task) => steps.extend(all_steps(&task.nodes)),
            _ => {}
        }
    }
    steps
}

/// A command that runs all tests even after one has failed, as far as options can achieve that.
pub fn without_early_stops(files: &dyn Files, dir: &Path, command: &str) -> String {
    let edit = |step: &Step| {
        step.edit_to_continue(files).filter(|edit| !edit.added.is_empty() || !edit.removed.is_empty())
    };
    Amender { files, dir, edit: &edit }.pass_or_inline(command)
}

impl Step {
    /// Whether Turborepo or Gradle is told to run everything, even after a failure.
    pub fn continues(&self) -> bool {
        self.own_args().any(|arg| text::is_in(arg, "--continue --continue=always --continue=true"))
    }

    /// Whether Gradle would skip the other modules after a failure in one.
    pub fn skips_gradle_modules(&self, files: &dyn Files) -> bool {
        self.program().starts_with("gradle")
            && !self.continues()
            && self.files_around(files, "settings.gradle settings.gradle.kts").contains("include")
    }

    /// The indices of the words that make a test runner stop at a failure, alone or in a group such as `-xv`.
    pub fn stop_options(&self) -> Vec<usize> {
        let (letter, names) = match self.kind {
            Kind::Test(Runner::Pytest) => (Some('x'), "--exitfirst --maxfail"),
            Kind::Test(Runner::Unittest) => (Some('f'), "--fail --failf --failfa --failfas --failfast"),
            Kind::Test(Runner::Jest | Runner::Mocha) => (Some('b'), "--bail"),
            Kind::Test(Runner::Vitest | Runner::Node | Runner::Go) => {
                (None, "--bail --test-bail -failfast --failfast")
            }
            _ => return Vec::new(),
        };
        let stops = |index: &usize| {
            let word = &self.words[*index].text;
            let next = self.words.get(index + 1).map_or("", |next| &next.text);
            let (name, value) = word.split_once('=').unwrap_or((word, next));
            let group = word.strip_prefix('-').filter(|letters| letters.chars().all(char::is_alphabetic));
            text::is_in(name, names) && !text::is_in(value, "0 false")
                || group.zip(letter).is_some_and(|(group, letter)| group.contains(letter))
        };
        (self.start + 1..self.words.len()).filter(stops).collect()
    }

    /// The text of these files in the step's directory and its parents.
    pub fn files_around(&self, files: &dyn Files, names: &str) -> String {
        let dirs = self.scope.dir.ancestors().take_while(|dir| dir.starts_with(files.top()));
        let paths = dirs.flat_map(|dir| names.split(' ').map(|name| dir.join(name)));
        paths.filter_map(|path| Some(files.read(&path)? + "\n")).collect()
    }

    /// Removes the options from [`Self::stop_options`] with their counts. Returns `None` if one is part of a group.
    fn without_stop_options(&self) -> Option<Edit> {
        let mut removed = Vec::new();
        for index in self.stop_options() {
            let word = &self.words[index].text;
            (word.len() == 2 || word.starts_with("--") || word.starts_with("-failfast")).then_some(())?;
            let has_count = !word.contains('=')
                && self.words.get(index + 1).is_some_and(|next| next.text.parse::<u32>().is_ok());
            removed.extend(index..=index + usize::from(has_count));
        }
        Some(Edit { added: Vec::new(), removed })
    }

    fn edit_to_continue(&self, files: &dyn Files) -> Option<Edit> {
        let has_kind = |task: &crate::Task, is_wanted: fn(Kind) -> bool| {
            task.steps().iter().any(|step| is_wanted(step.kind))
        };
        let has_tests = self.tasks().any(|task| has_kind(task, |kind| matches!(kind, Kind::Test(_))));
        let has = |names: &str| self.own_args().any(|arg| text::is_in(text::before(arg, "="), names));
        let options = match self.kind {
            Kind::Test(Runner::Cargo) => vec![("--no-fail-fast", !has("--no-fail-fast --no-run"))],
            Kind::Test(Runner::Java) => vec![("--continue", self.skips_gradle_modules(files))],
            Kind::Test(Runner::Pytest) => {
                let settings = self.files_around(files, "pytest.ini pyproject.toml tox.ini setup.cfg");
                let defaults = ini_value(&settings, "addopts").unwrap_or_default();
                let mut words = defaults.split([' ', '\n', '"', '\'', '=']);
                let stops_by_default =
                    words.any(|word| text::is_in(word, "--exitfirst --maxfail") || word.starts_with("-x"));
                let removal =
                    self.without_stop_options().filter(|_| self.scope.depth == 1 && !stops_by_default);
                if removal.is_some() {
                    return removal;
                }
                let is_overridden = self.values("--maxfail").last() == Some("0");
                vec![("--maxfail=0", !is_overridden && (stops_by_default || !self.stop_options().is_empty()))]
            }
            Kind::Test(_) => return self.without_stop_options(),
            Kind::Workspace(TaskRunner::Pnpm) if has_tests => {
                let options = PackageCommand::of(self).options;
                let lacks = |names: &str| !options.iter().any(|option| text::is_in(option, names));
                let builds = self.tasks().any(|task| has_kind(task, |kind| kind == Kind::Build));
                vec![
                    ("--no-bail", lacks("--no-bail")),
                    // pnpm 12 skips the packages that depend on a failed one. The order matters only if tests build something.
                    ("--no-sort", lacks("--no-sort --parallel") && !builds),
                    // Otherwise it does not say which package is running if it runs one at a time.
                    ("--stream", lacks("--stream --parallel")),
                ]
            }
            Kind::Workspace(TaskRunner::Turbo) if has_tests => {
                let configuration = self.files_around(files, "turbo.json turbo.jsonc");
                let hides_logs =
                    text::contains_any(&configuration, &["\"errors-only\"", "\"hash-only\"", "\"none\""]);
                vec![
                    ("--continue", !has("--continue")),
                    ("--force", !has("--force --cache")),
                    ("--output-logs=full", hides_logs && !has("--output-logs")),
                ]
            }
            _ => return None,
        };
        Some(Edit::adding(options.into_iter().filter_map(|(option, is_needed)| is_needed.then_some(option))))
    }
}
