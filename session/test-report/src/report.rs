//! A report, and the limits on its size.

use serde::{Deserialize, Serialize};

use crate::text;

const TESTS_MAX: usize = 500_000;
const NAME_BYTES_MAX: usize = 48 << 20;
const MESSAGE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Passed,
    /// Includes an error in one test.
    Failed,
    /// Includes tests that are planned or expected to fail.
    Skipped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Test {
    /// One line that is the same in every run. It need not be unique.
    pub name: String,
    /// Relative to the work tree.
    pub file: Option<String>,
    pub status: Status,
    /// Why the test failed.
    pub message: Option<String>,
}

impl Test {
    pub(crate) fn new(name: &str, status: Status) -> Self {
        Self { name: text::name(name), file: None, status, message: None }
    }

    pub(crate) fn with_file(self, file: Option<&str>) -> Self {
        Self { file: file.filter(|file| file.len() <= text::NAME_MAX).map(str::to_owned), ..self }
    }

    pub(crate) fn with_message<'a>(self, lines: impl IntoIterator<Item = &'a str>) -> Self {
        if self.is_failed() { Self { message: text::message(lines), ..self } } else { self }
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.status == Status::Failed
    }
}

/// The runner's own totals. Runners differ in how they count subtests, so these can differ from the listed tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub passed: u32,
    pub failed: u32,
    pub skipped: u32,
}

impl Counts {
    pub(crate) fn add(&mut self, status: Status, number: u32) {
        let count = match status {
            Status::Passed => &mut self.passed,
            Status::Failed => &mut self.failed,
            Status::Skipped => &mut self.skipped,
        };
        *count = count.saturating_add(number);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.add(Status::Passed, other.passed);
        self.add(Status::Failed, other.failed);
        self.add(Status::Skipped, other.skipped);
    }

    pub(crate) fn of(tests: &[Test]) -> Self {
        let mut counts = Self::default();
        tests.iter().for_each(|test| counts.add(test.status, 1));
        counts
    }

    pub fn total(self) -> u32 {
        self.passed.saturating_add(self.failed).saturating_add(self.skipped)
    }
}

/// Which tests a report is sure to name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Listing {
    #[default]
    All,
    Failures,
}

/// Why a report cannot excuse an exit code. The text completes "new failures cannot be ruled out, because …".
/// Of several doubts, a report keeps the one that is listed first here.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    #[error("the command timed out or was killed")]
    Killed,
    #[error("the output or the report is too large to read in full")]
    TooLarge,
    #[error("some tests could not be compiled or loaded")]
    LoadError,
    #[error("a setup or teardown hook failed, so some tests may not have run")]
    HookFailed,
    #[error("the test runner crashed or reported an error outside any test")]
    Crashed,
    #[error(
        "the command stopped at a failure before everything had run (remove options such as -x and --bail, \
         add --no-fail-fast to cargo test, --no-bail --no-sort to pnpm -r and --continue to turbo, \
         and make later commands separate checks)"
    )]
    StoppedEarly,
    #[error("Turborepo took some results from its cache instead of running the tests (add --force)")]
    Replayed,
    #[error("the command also enforces a coverage threshold (make that a separate check)")]
    Coverage,
    #[error("the command wrote no JUnit file (check the paths under `junit:`)")]
    MissingFile,
    #[error("a JUnit file is left over from an earlier run (delete old files at the start of the command)")]
    StaleFile,
    #[error("a JUnit file is truncated or malformed")]
    MalformedFile,
    #[error("the test runner's summary is missing")]
    Unfinished,
    #[error("the output has more test summaries than the command has test runners")]
    ExtraSummary,
    #[error(
        "the named failures do not match the runner's totals (use its default reporter, or set `junit:`)"
    )]
    UnnamedFailures,
    #[error("it is not clear what else the command runs (call the test runner directly)")]
    UnknownCommand,
    #[error("the test results do not explain the exit code")]
    ExitCode,
    #[error(
        "the command passed although its output has failed tests, and we cannot tell whether they belong to a retry or a nested run"
    )]
    ForeignFailures,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub counts: Counts,
    pub tests: Vec<Test>,
    pub listing: Listing,
    /// `None` promises that the report is complete, names every failure, and explains the exit code.
    pub doubt: Option<Doubt>,
    /// Whether `counts.passed` counts whole packages, which is all that `go test` prints without `-v`.
    #[serde(default)]
    pub counts_packages: bool,
}

impl Report {
    pub(crate) fn add_doubt(&mut self, doubt: impl Into<Option<Doubt>>) {
        self.doubt = self.doubt.take().into_iter().chain(doubt.into()).min();
    }
}

/// Collects a report within the limits.
#[derive(Debug, Default)]
pub(crate) struct Builder {
    pub report: Report,
    name_bytes: usize,
    message_bytes: usize,
}

impl Builder {
    pub(crate) fn push(&mut self, mut test: Test) {
        self.name_bytes += test.name.len() + test.file.as_ref().map_or(0, String::len);
        if self.name_bytes > NAME_BYTES_MAX || self.report.tests.len() >= TESTS_MAX {
            self.report.listing = Listing::Failures;
            return self.report.add_doubt(Doubt::TooLarge);
        }
        self.message_bytes += test.message.as_ref().map_or(0, String::len);
        if self.message_bytes > MESSAGE_BYTES_MAX {
            test.message = None;
        }
        self.report.tests.push(test);
    }

    pub(crate) fn merge(&mut self, other: Report) {
        self.report.counts.merge(other.counts);
        self.report.counts_packages |= other.counts_packages;
        self.report.add_doubt(other.doubt);
        if other.listing == Listing::Failures {
            self.report.listing = Listing::Failures;
        }
        other.tests.into_iter().for_each(|test| self.push(test));
    }
}
