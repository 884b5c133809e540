//! Finds out how the open pull requests of a target fare on its newest commit, and with each other (rule G10).
//!
//! A *merge check* runs the target's checks on one of its commits, with some pull requests merged into it. Only their [`Record`]s are
//! remembered. From those, `plan` derives each pull request's [`Standing`] and the check that is due next, so there is no queue.

mod ledger;
mod plan;
mod red;
mod standing;

use std::collections::BTreeSet;

use uuid::Uuid;

pub use self::ledger::Outcome;
pub(crate) use self::ledger::{Ledger, Record};
pub(crate) use self::plan::{Candidate, Merges, MissingMerge, Plan, plan};
pub(crate) use self::standing::Member;
pub use self::standing::{Clash, ClashCause, Conclusion, Finding, Partner, RedTarget, Standing};

/// Starts a merge check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub id: String,
    /// The branch, and its commit.
    pub target: String,
    pub commit: String,
    /// Merged into `commit` in this order, they give `tree`.
    pub heads: Vec<String>,
    pub tree: String,
    /// The commands that the launches of the pull requests have added to the project's checks.
    pub checks: BTreeSet<String>,
    /// The sessions from which it may take its confinement.
    pub tasks: Vec<Uuid>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Running,
    Ended(Outcome),
}
