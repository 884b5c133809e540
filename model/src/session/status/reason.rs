//! Why a task is in its stage. docs/concepts/results.md lists the kinds.

use super::Wait;
use crate::SessionRecord;
use crate::forge::ContributionRecord;
use crate::spending::Budget;

/// A `String` in a variant is the reason of the task's result, or else its host's error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason<'a> {
    Waits(Wait<'a>),
    /// The coding agent waits for an answer in the inbox.
    Question,
    TerminalDialog,
    NoProgress,
    Plan,
    /// It has ended with a question.
    NeedsAnswer(String),
    ChecksFailed(String),
    /// The provider has refused its key, or it has none.
    Key(String),
    UpdateFailed(String),
    Failed(String),
    Unstored(String),
    TimeLimit,
    StoppedByBudget(&'a Budget),
    /// By a person.
    Stopped,
    Skipped(String),
    /// It has succeeded, and nobody has taken its changes further.
    Changes,
    /// It has changes, which a person has watched it make.
    Chat,
    NoChanges,
    /// It is a setup task, and has proven its file.
    SetUp,
    PullOpen,
    PullReady,
    PullStuck(&'a ContributionRecord),
    PullClosed,
    Merged,
    /// It stands for all attempts, which have ended, and of which none is chosen.
    Choice {
        succeeded: usize,
        attempts: usize,
    },
    /// Like `Choice`, but none has succeeded.
    AttemptsFailed {
        attempts: usize,
    },
    /// This attempt has ended, and the task's status is that of `other`.
    OtherAttempts {
        other: &'a SessionRecord,
    },
    Rejected {
        chosen: &'a SessionRecord,
    },
    HandedOn {
        successor: &'a SessionRecord,
    },
    ReadByParent {
        parent: &'a SessionRecord,
        own: Box<Self>,
    },
    Archived,
}

impl<'a> Reason<'a> {
    /// The word in the API.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Waits(wait) => wait.kind(),
            Self::Question => "question",
            Self::TerminalDialog => "terminal_dialog",
            Self::NoProgress => "no_progress",
            Self::Plan => "plan",
            Self::NeedsAnswer(_) => "needs_answer",
            Self::ChecksFailed(_) => "checks_failed",
            Self::Key(_) => "key",
            Self::UpdateFailed(_) => "update_failed",
            Self::Failed(_) => "failed",
            Self::Unstored(_) => "unstored",
            Self::TimeLimit => "time_limit",
            Self::StoppedByBudget(_) => "budget",
            Self::Stopped => "stopped",
            Self::Skipped(_) => "skipped",
            Self::Changes => "changes",
            Self::Chat => "chat",
            Self::NoChanges => "no_changes",
            Self::SetUp => "set_up",
            Self::PullOpen => "pull_open",
            Self::PullReady => "pull_ready",
            Self::PullStuck(_) => "pull_stuck",
            Self::PullClosed => "pull_closed",
            Self::Merged => "merged",
            Self::Choice { .. } => "choice",
            Self::AttemptsFailed { .. } => "attempts_failed",
            Self::OtherAttempts { .. } => "other_attempts",
            Self::Rejected { .. } => "rejected",
            Self::HandedOn { .. } => "handed_on",
            Self::ReadByParent { .. } => "read_by_parent",
            Self::Archived => "archived",
        }
    }

    /// The budget or cost limit that holds back the next request.
    #[must_use]
    pub const fn holding_budget(&self) -> Option<&'a Budget> {
        match self {
            Self::Waits(Wait::Budget(budget) | Wait::CostLimit(budget)) => Some(*budget),
            _ => None,
        }
    }
}
