//! Reads which tests a shell command ran, and decides whether their failures fully explain its exit code.
//!
//! `output` and `junit` parse what a runner wrote. `plan` lists the steps of the command, looking through scripts, and
//! `audit` compares the two. All input is untrusted: whatever does not add up becomes a [`Doubt`].

mod audit;
mod capture;
mod coverage;
mod files;
mod history;
mod identity;
mod ignored_failures;
mod junit;
mod naming;
mod output;
mod plan;
mod pytest_plugin;
mod reason;
mod report;
mod report_files;
mod rust_tests;
mod select;
mod settings_files;
mod summary;
mod test_edits;
mod test_files;
mod text;
mod verdict;

use std::path::Path;

pub use capture::Capture;
pub use coverage::{
    ChangedLines, Coverage, CoverageProblem, CoverageReports, CoverageWatch, DIFF_OPTIONS, LineHits,
    Measured, UntestedFile, read_coverage,
};
pub use history::{Observation, Sources, TestHistory};
pub use junit::from_junit;
pub use naming::names_test;
pub use output::from_output;
pub use plan::{Role, role};
pub use report::{Counts, Doubt, Listing, Report, Status, Test};
pub use rust_tests::with_rust_tests;
pub use select::select;
pub use settings_files::{SHARED_FILES, Tool};
pub use summary::{Group, Summary};
pub use test_edits::TestEdits;
pub use test_files::{Execution, TestFile};
pub use verdict::{JudgedTest, Judgement, Policy, TestVerdict, judge};

/// A shell command and where it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Invocation<'a> {
    pub command: &'a str,
    /// The root of the work tree.
    pub top: &'a Path,
    /// The absolute working directory.
    pub dir: &'a Path,
    /// Globs of JUnit XML files, relative to `dir`.
    pub junit: &'a [String],
}

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ending<'a> {
    /// Standard output and standard error, from one pipe.
    pub output: &'a str,
    /// Whether the start of the output is missing.
    pub is_cut: bool,
    /// `None` after a timeout or a signal.
    pub code: Option<i32>,
}
