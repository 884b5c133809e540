//! Builds a command that runs only some test files.

mod arguments;
mod compiled;
mod javascript;
mod python;

use crate::files::{self, Tree};
use crate::plan::{self, Kind, OnFailure, Runner, Step, shell};
use crate::{Invocation, text};

/// The command is passed to the shell as one argument.
const COMMAND_BYTES_MAX: usize = 32 << 10;

/// A command that runs the test files among `files`, which are relative to the work tree, and lists every test.
/// Returns `None` if there are none, or if only the whole command is safe.
pub fn select(invocation: Invocation<'_>, files: &[String]) -> Option<String> {
    let steps = plan::steps(invocation);
    let mut runners = steps.iter().enumerate().filter(|(_, step)| step.may_run_tests());
    let (index, step) = runners.next()?;
    let Kind::Test(runner) = step.kind else { return None };
    if runners.next().is_some() || step.arguments().iter().any(|word| word.is_dynamic) {
        return None;
    }
    let mut selection = Selection { tree: Tree { top: invocation.top }, step, files: Vec::new() };
    let dir = files::join(invocation.dir, ".");
    for path in
        files.iter().map(|file| files::join(invocation.top, file)).filter(|path| path.starts_with(&dir))
    {
        match path.strip_prefix(&step.scope.dir) {
            Ok(file) => selection.files.push(file.to_str()?.to_owned()),
            Err(_) if is_test_support(path.strip_prefix(&dir).ok()?.to_str()?) => return None,
            Err(_) => {}
        }
    }
    selection.files.sort();
    selection.files.dedup();
    let arguments = match runner {
        Runner::Pytest => selection.pytest(),
        Runner::Unittest => selection.unittest(),
        Runner::Node => selection.node(),
        Runner::Jest => selection.jest(),
        // Selection replaces the reporter that writes the configured files.
        Runner::Vitest | Runner::Mocha if !invocation.junit.is_empty() => None,
        Runner::Vitest => selection.vitest(),
        Runner::Mocha => selection.mocha(),
        Runner::Cargo => selection.cargo(),
        Runner::Go => selection.go(),
        Runner::Java => None,
    }?;
    let mut command = String::new();
    for step in &steps[..index] {
        command += &step.in_scope(&shell::source(&step.words))?;
        command += if step.on_failure == OnFailure::Stop { " && " } else { "; " };
    }
    command += &step.in_scope(&format!("{} {arguments}", shell::source(&step.words[..=step.start])))?;
    (command.len() <= COMMAND_BYTES_MAX).then_some(command)
}

/// Its methods named after runners return the runner's new arguments.
struct Selection<'a> {
    tree: Tree<'a>,
    step: &'a Step,
    /// Relative to the step's directory.
    files: Vec<String>,
}

impl Selection<'_> {
    fn read(&self, file: &str) -> Option<String> {
        self.tree.read(&self.step.scope.dir.join(file))
    }

    fn exists(&self, file: &str) -> bool {
        self.step.scope.dir.join(file).exists()
    }

    /// The existing files that are tests by `is_test`, and that the original command reaches.
    fn tests(&self, is_test: impl Fn(&str) -> bool, is_reached: impl Fn(&str) -> bool) -> Option<Vec<&str>> {
        let mut tests = Vec::new();
        for file in &self.files {
            if file.split('/').any(|part| text::is_in(part, FIXTURE_DIRS)) {
                return None;
            }
            if !is_test(file) {
                if is_test_support(file) {
                    return None;
                }
            } else if self.exists(file) && is_reached(file) {
                // Runners give these characters a meaning, however they are quoted.
                if file.contains(|c: char| c.is_control() || "*?[]{}()\\:,".contains(c)) {
                    return None;
                }
                tests.push(file.as_str());
            }
        }
        (!tests.is_empty()).then_some(tests)
    }
}

const FIXTURE_DIRS: &str = "fixture fixtures __fixtures__ testdata __mocks__ __snapshots__";

/// Whether tests may use this file, given that it is not a test itself.
fn is_test_support(file: &str) -> bool {
    let words = "test tests testing spec specs e2e conftest pytest jest vitest mocharc setuptests testutil \
        testutils testhelper testhelpers";
    file.to_lowercase().split(['/', '.', '_', '-']).any(|word| text::is_in(word, words))
}

/// Quotes files. `./` keeps a name from being read as an option.
fn paths(files: &[&str]) -> Option<String> {
    Some(files.iter().map(|file| shell::quote(&format!("./{file}"))).collect::<Option<Vec<_>>>()?.join(" "))
}
