//! What a session has done that the merge of its pull request does not include (rule G9).

use super::{ContributionState, ContributionStatus};

/// The leader stores it as the `detail` of the merged contribution, where people read it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeftOut {
    /// The session is still working.
    Undecided,
    /// A finished turn, which the leader publishes again.
    Turn,
    /// Files that nobody publishes unasked: those of a run that has not finished, or of a push that was held back.
    Files,
    /// Whatever a chat or terminal does from now on.
    Chat,
    /// A person's run that has changed no file. It may still have failed, or ended with a question.
    Reply,
}

impl LeftOut {
    const ALL: [Self; 5] = [Self::Undecided, Self::Turn, Self::Files, Self::Chat, Self::Reply];

    #[must_use]
    pub const fn detail(self) -> &'static str {
        match self {
            Self::Undecided => "the task is still working, and gets another pull request if it finishes",
            Self::Turn => "the task was still working, so its newest work gets another pull request",
            Self::Files => "the task has newer work, which is in no pull request",
            Self::Chat => "the session was still open, and its later work is in no pull request",
            Self::Reply => "the task's last run has changed nothing",
        }
    }
}

impl ContributionStatus {
    #[must_use]
    pub fn left_out(&self) -> Option<LeftOut> {
        let found = LeftOut::ALL.into_iter().find(|one| one.detail() == self.detail);
        found.filter(|_| self.state == ContributionState::Merged)
    }
}
