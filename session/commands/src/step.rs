//! The parts of a plan.

use std::path::{Path, PathBuf};

use crate::shell::{self, OnFailure, Word};
use crate::{Kind, Runner, files, programs, text};

#[derive(Debug, Clone)]
pub enum Node {
    Step(Step),
    /// A command such as `cd` or `export`, whose effect is in the [`Scope`] of later steps.
    Builtin(Step),
    /// A package script, a target or a recipe, with its name.
    Script(String, Vec<Node>),
    Task(Task),
    /// The name of a script, a target or a recipe that was not found.
    Missing(String),
    /// The nodes after this one may run differently, and others may run too.
    Unclear,
    /// The command is too large or too deeply nested to read further.
    Truncated,
}

/// A script or a program that runs in one package of a workspace.
#[derive(Debug, Clone)]
pub struct Task {
    pub dir: PathBuf,
    pub package: Option<String>,
    /// npm names a package in its output only if it has both a name and a version.
    pub has_version: bool,
    pub script: String,
    /// The names and commands of the script, and of its `pre` and `post` scripts.
    pub stages: Vec<(String, String)>,
    /// The packages that this one depends on.
    pub dependencies: Vec<String>,
    pub nodes: Vec<Node>,
}

impl Task {
    pub fn steps(&self) -> Vec<Step> {
        steps(&self.nodes, &self.dir)
    }
}

/// What a step inherits from the scripts around it.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    pub dir: PathBuf,
    /// The commands, such as `cd` and `export`, that lead here from the check's own directory.
    pub setup: Vec<String>,
    /// Whether `setup` recreates the whole environment. It cannot for tox, for example.
    pub is_repeatable: bool,
    pub is_in_make: bool,
    /// Whether it is inside an `if` of a script that the command starts.
    pub is_conditional: bool,
    /// 1 in the command itself, and higher in each script that it starts.
    pub depth: usize,
}

impl Scope {
    pub(crate) fn change_dir(&mut self, path: &str) {
        self.dir = files::join(&self.dir, path);
        self.add_setup("cd ", path);
    }

    pub(crate) fn add_setup(&mut self, start: &str, word: &str) {
        match shell::quote(word) {
            Some(word) => self.setup.push(format!("{start}{word}")),
            None => self.is_repeatable = false,
        }
    }

    /// Changes to a parent, a child or a sibling directory by a relative path.
    pub(crate) fn move_to(&mut self, dir: &Path) {
        let up = self.dir.ancestors().take_while(|ancestor| !dir.starts_with(ancestor)).count();
        let down = dir.iter().skip(self.dir.iter().count() - up);
        let path: PathBuf = std::iter::repeat_n("..".as_ref(), up).chain(down).collect();
        if path.iter().next().is_some() {
            self.change_dir(&path.to_string_lossy());
        }
    }
}

/// One program that a command runs.
#[derive(Debug, Clone)]
pub struct Step {
    pub kind: Kind,
    pub words: Vec<Word>,
    /// The index of each assignment or wrapper before the program.
    pub wrappers: Vec<usize>,
    /// The index of the program.
    pub start: usize,
    pub redirections: Vec<Word>,
    pub scope: Scope,
    pub on_failure: OnFailure,
    /// What the program runs in turn.
    pub inner: Vec<Node>,
}

impl Step {
    pub(crate) fn new(words: Vec<Word>, redirections: Vec<Word>, scope: Scope) -> Self {
        Self {
            kind: Kind::Opaque,
            words,
            wrappers: Vec::new(),
            start: 0,
            redirections,
            scope,
            on_failure: OnFailure::Stop,
            inner: Vec::new(),
        }
    }

    pub fn program(&self) -> &str {
        self.words.get(self.start).map(programs::name).unwrap_or_default()
    }

    pub fn arguments(&self) -> &[Word] {
        self.words.get(self.start + 1..).unwrap_or_default()
    }

    pub fn args(&self) -> impl Iterator<Item = &str> {
        self.arguments().iter().map(|word| word.text.as_str())
    }

    pub fn has_option(&self, names: &str) -> bool {
        self.args().any(|arg| text::is_in(text::before(arg, "="), names))
    }

    /// The values in `--name value` and `--name=value`.
    pub fn values<'a>(&'a self, names: &'a str) -> impl Iterator<Item = &'a str> {
        values(self.arguments(), names)
    }

    pub fn has_wrapper(&self, names: &str) -> bool {
        self.words[..self.start].iter().any(|word| text::is_in(programs::name(word), names))
    }

    pub fn may_run(&self, runner: Runner) -> bool {
        self.kind == Kind::Test(runner)
            || matches!(self.kind, Kind::Script | Kind::Program | Kind::Opaque | Kind::Workspace(_))
    }

    /// Whether it is a test runner, or could start one.
    pub fn may_run_tests(&self) -> bool {
        matches!(self.kind, Kind::Test(_) | Kind::Program | Kind::Opaque | Kind::Workspace(_))
    }

    /// The tasks of a [`Kind::Workspace`].
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.inner.iter().filter_map(|node| if let Node::Task(task) = node { Some(task) } else { None })
    }

    /// Whether [`Self::tasks`] are all that it runs.
    pub fn has_only_tasks(&self) -> bool {
        self.tasks().count() == self.inner.len()
    }

    /// The arguments before those that it passes on, such as the ones after `--`.
    pub(crate) fn own_args(&self) -> impl Iterator<Item = &str> {
        self.args().take_while(|arg| !text::is_in(arg, "-- -args"))
    }

    /// Shell source that runs `line` in this step's place, starting from the command's own directory.
    pub fn in_scope(&self, line: &str) -> Option<String> {
        let setup = self.scope.setup.join(" && ");
        // The setup is repeated for each step, and `$(mktemp)` would differ each time.
        if !self.scope.is_repeatable || text::contains_any(&setup.replace("$(pwd)", ""), &["$(", "`"]) {
            return None;
        }
        let line = self.redirections.iter().fold(line.to_owned(), |line, word| line + " " + &word.raw);
        Some(if setup.is_empty() { line } else { format!("({setup} && {line})") })
    }

    /// The scope of a script that it starts.
    pub(crate) fn inner_scope(&self) -> Scope {
        let mut scope = self.scope.clone();
        for word in &self.words[..self.start] {
            if word.is_assignment() {
                scope.setup.push(format!("export {}", word.raw));
            } else if !text::is_in(&word.text, "env cross-env exec npx c8 nyc --reporter=lcovonly") {
                scope.is_repeatable = false;
            }
        }
        scope
    }
}

pub(crate) fn values<'a>(words: &'a [Word], names: &'a str) -> impl Iterator<Item = &'a str> {
    words.iter().enumerate().filter_map(move |(index, word)| match word.text.split_once('=') {
        Some((name, value)) => text::is_in(name, names).then_some(value),
        None => {
            words.get(index + 1).filter(|_| text::is_in(&word.text, names)).map(|word| word.text.as_str())
        }
    })
}

/// The programs that do the work, in order. The tasks of a workspace stay within its step.
pub(crate) fn steps(nodes: &[Node], dir: &Path) -> Vec<Step> {
    let steps_of = |node: &Node| match node {
        Node::Step(step) if step.kind == Kind::Caller => steps(&step.inner, dir),
        Node::Step(step) => vec![step.clone()],
        Node::Builtin(_) => Vec::new(),
        Node::Script(_, nodes) | Node::Task(Task { nodes, .. }) => steps(nodes, dir),
        Node::Missing(_) | Node::Unclear | Node::Truncated => {
            vec![Step::new(Vec::new(), Vec::new(), Scope { dir: dir.to_owned(), ..Scope::default() })]
        }
    };
    nodes.iter().flat_map(steps_of).collect()
}

/// Applies to the last step among `nodes`, and to the callers around it. Returns whether there is such a step.
pub(crate) fn set_on_failure(nodes: &mut [Node], on_failure: OnFailure) -> bool {
    nodes.iter_mut().rev().any(|node| match node {
        Node::Step(step) => {
            step.on_failure = on_failure;
            step.kind != Kind::Caller || set_on_failure(&mut step.inner, on_failure)
        }
        Node::Script(_, nodes) | Node::Task(Task { nodes, .. }) => set_on_failure(nodes, on_failure),
        _ => false,
    })
}
