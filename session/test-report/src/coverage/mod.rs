//! Finds the changed lines that no test has executed, from the coverage reports that a check writes.
//!
//! [`CoverageWatch`] finds and reads the reports of one run, and [`Coverage::of`] compares those of all checks with a diff.

mod changed_lines;
mod formats;
mod paths;
mod statements;
mod summary;
mod watch;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::changed_lines::{ChangedLines, DIFF_OPTIONS};
pub use self::summary::{Coverage, UntestedFile};
pub use self::watch::{CoverageWatch, read_coverage};

/// The lines of a file that a report lists, and whether each has run.
pub type LineHits = BTreeMap<u32, bool>;

/// What one report says about the changed files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measured {
    pub files: BTreeMap<String, LineHits>,
    /// For each file, the unlisted lines of the statements that have not run, each with the first line of its statement.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub continuations: BTreeMap<String, BTreeMap<u32, u32>>,
    /// A path outside the work tree that has the name of a changed file, such as an installed copy.
    pub outside_copy: Option<String>,
}

/// The reports of one run, by their paths in the work tree.
pub type CoverageReports = BTreeMap<String, Result<Measured, CoverageProblem>>;

/// Why a report cannot be used. The text follows the report's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum CoverageProblem {
    #[error("is left over from an earlier run, and no check has written it")]
    Stale,
    #[error("is truncated or malformed")]
    Malformed,
    #[error("is larger than {} MiB", watch::BYTES_MAX >> 20)]
    TooLarge,
    #[error("only has files that are not in the working tree, such as {}", crate::summary::code(.0))]
    OutsideTree(String),
    #[error("is for another version of {}", crate::summary::code(.0))]
    OtherVersion(String),
}
