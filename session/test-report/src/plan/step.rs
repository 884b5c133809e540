//! The settings of a step's test runner.

use super::{Kind, Runner, Step};
use crate::files::Tree;
use crate::{Tool, text};

pub(crate) trait StepSettings {
    /// The text of the runner's configuration files.
    fn configuration(&self, tree: Tree<'_>) -> String;

    /// All text that can hold the runner's options: its files, its environment and its command line.
    fn settings(&self, tree: Tree<'_>) -> String;
}

impl StepSettings for Step {
    fn configuration(&self, tree: Tree<'_>) -> String {
        let dir = &self.scope.dir;
        let tool = match self.kind {
            Kind::Test(Runner::Pytest) => Tool::named("pytest"),
            Kind::Test(Runner::Jest) => Tool::named("jest"),
            Kind::Test(Runner::Vitest) => Tool::named("vitest"),
            Kind::Test(Runner::Mocha) => Tool::named("mocha"),
            Kind::Test(_) => None,
            _ => Tool::named("rspec"),
        };
        let is_read = |name: &str| match self.kind {
            Kind::Test(Runner::Java) => text::starts_with_any(name, &["pom.xml", "build.gradle"]),
            _ => tool.is_some_and(|tool| tool.reads(name)),
        };
        let own_file = match self.kind {
            Kind::Test(Runner::Mocha) => Some("test/mocha.opts"),
            Kind::Test(Runner::Unittest) => self.words.get(self.start).map(|word| word.text.as_str()),
            _ => None,
        };
        let mut parts = vec![tree.files_named(dir, is_read)];
        parts.extend(
            self.values("-c --config --opts").chain(own_file).filter_map(|file| tree.read(&dir.join(file))),
        );
        let key = if self.kind == Kind::Test(Runner::Mocha) { "mocha" } else { self.program() };
        parts.extend(tree.package(dir).and_then(|(_, package)| Some(package.get(key)?.to_string())));
        parts.join("\n")
    }

    fn settings(&self, tree: Tree<'_>) -> String {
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
