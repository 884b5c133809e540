//! One program that a command runs.

use std::path::PathBuf;

use super::{Kind, OnFailure, Runner, Word, programs};
use crate::files::Tree;
use crate::text;

/// What a step inherits from the scripts around it.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    pub dir: PathBuf,
    /// The commands, such as `cd` and `export`, that lead here from the check's own directory.
    pub setup: Vec<String>,
    /// Whether `setup` recreates the whole environment. It cannot for tox, for example.
    pub is_repeatable: bool,
    pub is_in_make: bool,
    pub depth: usize,
}

#[derive(Debug)]
pub(crate) struct Step {
    pub kind: Kind,
    pub words: Vec<Word>,
    /// The index of the program, after assignments and wrappers.
    pub start: usize,
    pub redirections: Vec<String>,
    pub scope: Scope,
    pub on_failure: OnFailure,
}

impl Step {
    pub(crate) fn program(&self) -> &str {
        self.words.get(self.start).map(programs::name).unwrap_or_default()
    }

    pub(crate) fn arguments(&self) -> &[Word] {
        self.words.get(self.start + 1..).unwrap_or_default()
    }

    pub(crate) fn args(&self) -> impl Iterator<Item = &str> {
        self.arguments().iter().map(|word| word.text.as_str())
    }

    pub(crate) fn has_option(&self, names: &str) -> bool {
        self.args().any(|arg| text::is_in(text::before(arg, "="), names))
    }

    /// The values in `--name value` and `--name=value`.
    pub(crate) fn values<'a>(&'a self, names: &'a str) -> impl Iterator<Item = &'a str> {
        self.args().enumerate().filter_map(move |(index, arg)| match arg.split_once('=') {
            Some((name, value)) => text::is_in(name, names).then_some(value),
            None => self
                .arguments()
                .get(index + 1)
                .filter(|_| text::is_in(arg, names))
                .map(|word| word.text.as_str()),
        })
    }

    pub(crate) fn has_wrapper(&self, names: &str) -> bool {
        self.words[..self.start].iter().any(|word| text::is_in(programs::name(word), names))
    }

    pub(crate) fn may_run(&self, runner: Runner) -> bool {
        self.kind == Kind::Test(runner) || matches!(self.kind, Kind::Script | Kind::Program | Kind::Opaque)
    }

    /// The text of the runner's configuration files.
    pub(crate) fn configuration(&self, tree: Tree<'_>) -> String {
        let dir = &self.scope.dir;
        let prefixes: &[&str] = match self.kind {
            Kind::Test(Runner::Pytest) => &["pytest.", ".pytest.", "pyproject.toml", "setup.cfg", "tox.ini"],
            Kind::Test(Runner::Jest) => &["jest.config."],
            Kind::Test(Runner::Vitest) => &["vitest.", "vite.config."],
            Kind::Test(Runner::Mocha) => &[".mocharc"],
            Kind::Test(Runner::Java) => &["pom.xml", "build.gradle"],
            Kind::Test(_) => &[],
            _ => &[".rspec"],
        };
        let own_file = match self.kind {
            Kind::Test(Runner::Mocha) => Some("test/mocha.opts"),
            Kind::Test(Runner::Unittest) => self.words.get(self.start).map(|word| word.text.as_str()),
            _ => None,
        };
        let mut parts = vec![tree.settings(dir, prefixes)];
        parts.extend(
            self.values("-c --config --opts").chain(own_file).filter_map(|file| tree.read(&dir.join(file))),
        );
        let key = if self.kind == Kind::Test(Runner::Mocha) { "mocha" } else { self.program() };
        parts.extend(tree.package(dir).and_then(|(_, package)| Some(package.get(key)?.to_string())));
        parts.join("\n")
    }

    /// All text that can hold the runner's options: its files, its environment and its command line.
    pub(crate) fn settings(&self, tree: Tree<'_>) -> String {
        let variable = match self.kind {
            Kind::Test(Runner::Pytest) => Some("PYTEST_ADDOPTS"),
            Kind::Test(Runner::Mocha) => Some("MOCHA_OPTIONS"),
            Kind::Test(Runner::Go) => Some("GOFLAGS"),
            _ => None,
        };
        let mut parts = vec![self.configuration(tree), super::shell::source(&self.words)];
        parts.extend(
            self.scope
                .setup
                .iter()
                .filter(|line| !text::starts_with_any(line, &["cd ", "export npm_"]))
                .cloned(),
        );
        parts.extend(variable.and_then(|name| std::env::var(name).ok()));
        parts.join("\n")
    }
}
