//! Says how far a task's success is proven. Headlines, exit codes, lists and notifications all follow [`SessionRecord::proof`].

use crate::session::checks::{CheckReport, CheckStatus, Doubt};
use crate::{SessionRecord, State};

/// What is known about the newest files of a task that has succeeded or was accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub level: ProofLevel,
    known_failures: u64,
    /// How many are open.
    warnings: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProofLevel {
    Checked,
    /// There is at least one doubt.
    NeedsReview(Vec<Doubt>),
    /// The files have changed since the success, and fail their checks.
    ChecksFail,
    /// The checks fail, and a person has accepted that.
    Accepted,
    NoChecks,
    NoChanges,
    /// It needed a review, and a person has merged all of its work since.
    Merged,
}

impl ProofLevel {
    /// The word in the API.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Checked => "checked",
            Self::NeedsReview(_) => "needs_review",
            Self::ChecksFail => "checks_fail",
            Self::Accepted => "accepted",
            Self::NoChecks => "no_checks",
            Self::NoChanges => "no_changes",
            Self::Merged => "merged",
        }
    }

    #[must_use]
    pub fn doubts(&self) -> &[Doubt] {
        match self {
            Self::NeedsReview(doubts) => doubts,
            _ => &[],
        }
    }
}

impl Proof {
    /// What follows the outcome in a headline, such as "but needs review: the old tests fail with the change". It is empty if the
    /// files are checked and there is nothing to add.
    #[must_use]
    pub fn text(&self) -> String {
        let mut counts = Vec::new();
        if self.known_failures > 0 {
            counts.push(counted(self.known_failures, "known failure"));
        }
        if self.warnings > 0 {
            counts.push(counted(self.warnings as u64, "warning"));
        }
        let mut parts = Vec::new();
        if !counts.is_empty() {
            parts.push(format!("with {}", counts.join(" and ")));
        }
        match &self.level {
            ProofLevel::Checked | ProofLevel::Accepted | ProofLevel::Merged => {}
            ProofLevel::NeedsReview(_) => parts.push(format!("but needs review: {}", self.describe_doubts())),
            ProofLevel::ChecksFail => parts.push("but the checks fail on its newest files".into()),
            ProofLevel::NoChecks => parts.push("but no checks have run".into()),
            ProofLevel::NoChanges => parts.push("but no files were changed".into()),
        }
        parts.join(", ")
    }

    /// Empty unless the task needs review.
    #[must_use]
    pub fn describe_doubts(&self) -> String {
        Vec::from_iter(self.level.doubts().iter().map(|doubt| describe(*doubt))).join("; ")
    }
}

fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn describe(doubt: Doubt) -> String {
    match doubt {
        Doubt::OutdatedChecks => "its checks are outdated".into(),
        Doubt::MissingChecks => "its newest files are not checked yet".into(),
        Doubt::OldTestsFail => "the old tests fail with the change".into(),
        Doubt::NamedTestFails => "a test that the request names still fails".into(),
        Doubt::VanishedTest => "a test that failed no longer runs".into(),
        Doubt::DroppedTest => "a test of the base no longer runs".into(),
        Doubt::RemovedTest => "a test that it added no longer runs".into(),
        Doubt::FailingTests(1) => "1 test still fails, as on the base".into(),
        Doubt::FailingTests(count) => format!("{count} tests still fail, as on the base"),
        Doubt::FailingCheck => "a check still fails, as on the base".into(),
        Doubt::UncheckedFiles => "it has changed files that no check covers".into(),
    }
}

impl SessionRecord {
    /// `None` unless it is a task that has succeeded or was accepted.
    #[must_use]
    pub fn proof(&self, state: &State) -> Option<Proof> {
        let result = self.task_result(state).filter(|result| result.outcome.is_success())?;
        let (status, report) = self.checks(state);
        let doubts = self.doubts(state);
        let level = if status == CheckStatus::Failed && !self.are_files_accepted(state) {
            ProofLevel::ChecksFail
        } else if !doubts.is_empty() {
            ProofLevel::NeedsReview(doubts)
        } else if status == CheckStatus::Failed {
            ProofLevel::Accepted
        } else if result.checkpoint.is_some() && self.summary.own_changes() == 0 {
            ProofLevel::NoChanges
        } else if matches!(status, CheckStatus::Passed | CheckStatus::FailsOnBase) {
            ProofLevel::Checked
        } else {
            ProofLevel::NoChecks
        };
        Some(Proof {
            level,
            known_failures: report.filter(|_| !status.is_due()).map_or(0, CheckReport::known_failures),
            warnings: self.open_warnings(state).len(),
        })
    }
}
