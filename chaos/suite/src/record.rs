//! What is kept of one run of one test: a file with its output, and one that says how it ended.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_needs::NOT_TESTED;

use crate::nextest::Test;

/// Tells the processes below cargo-nextest where the records go.
pub(crate) const DIRECTORY_VARIABLE: &str = "STRATAVORE_TEST_RECORDS";
/// Lists all tests of the workspace, in that directory.
pub(crate) const LIST_FILE: &str = "tests.json";
/// Lists the tests of a run that lacked something, next to its times.
pub(crate) const SKIPPED_FILE: &str = "skipped.txt";
const PANIC: &str = "panicked at";

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) succeeded: bool,
    pub(crate) wall_seconds: f64,
    pub(crate) processor_seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// The machine lacks something that the test needs.
    NotTested,
    Failed,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) log: PathBuf,
    pub(crate) output: String,
    /// `None` if the test never began, or was stopped for taking too long.
    pub(crate) end: Option<End>,
}

pub(crate) fn log_path(directory: &Path, test: &Test) -> PathBuf {
    directory.join(format!("{}.{}.log", test.binary, test.name).replace("::", ".").replace('/', "."))
}

pub(crate) fn end_path(directory: &Path, test: &Test) -> PathBuf {
    log_path(directory, test).with_extension("json")
}

impl Record {
    pub(crate) fn read(directory: &Path, test: &Test) -> Self {
        let log = log_path(directory, test);
        let output = String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
        let end =
            fs::read(end_path(directory, test)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { log, output, end }
    }

    pub(crate) fn outcome(&self) -> Outcome {
        let lacked_a_need = || self.first_panic().nth(1).is_some_and(|line| line.starts_with(NOT_TESTED));
        match self.end {
            Some(end) if end.succeeded && !self.output.contains(NOT_TESTED) => Outcome::Passed,
            Some(end) if end.succeeded || lacked_a_need() => Outcome::NotTested,
            _ => Outcome::Failed,
        }
    }

    /// The place of the first panic, and then its message.
    pub(crate) fn first_panic(&self) -> impl Iterator<Item = &str> {
        let lines = self.output.lines().skip_while(|line| !line.contains(PANIC));
        lines.take_while(|line| !line.starts_with("stack backtrace:") && !line.starts_with("note: run with"))
    }

    /// Whether something besides the test itself has panicked, such as a program whose log the test has printed.
    pub(crate) fn has_second_panic(&self) -> bool {
        self.output.matches(PANIC).count() > 1
    }

    /// What follows `marker` in the lines that have it.
    pub(crate) fn notes(&self, marker: &str) -> BTreeSet<&str> {
        self.output.lines().filter_map(|line| Some(line.split_once(marker)?.1)).collect()
    }
}

/// Reads [`LIST_FILE`]. Without it, says that the calling test cannot run.
#[cfg(test)]
pub(crate) fn all_tests() -> Option<Vec<Test>> {
    let Some(records) = std::env::var_os(DIRECTORY_VARIABLE) else {
        stratavore_needs::not_tested("only `make test` has the list of all tests");
        return None;
    };
    Some(serde_json::from_slice(&fs::read(Path::new(&records).join(LIST_FILE)).unwrap()).unwrap())
}
