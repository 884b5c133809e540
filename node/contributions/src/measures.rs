//! What a contribution adds to its project's outcomes.

use serde::{Deserialize, Serialize};
use stratavore_model::forge::outcome::Measures;

use crate::contribution::{Contribution, Obstacle, ObstacleKind, Rest};
use crate::facts::Cost;
use crate::messages;

/// Why a contribution has needed a person. docs/concepts/outcomes.md explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StuckCause {
    Question,
    NoChange,
    Checks,
    Ci,
    Conflict,
    Budget,
    Approval,
    Refused,
    Session,
}

impl Contribution {
    /// `None` if it has done what was asked without a pull request of its own, as with an answer or a review.
    #[must_use]
    pub fn measures(&self) -> Option<Measures> {
        let notes = &self.notes;
        let has_answered = notes.rest == Some(Rest::Answered) || self.status.detail == messages::ANSWERED;
        let counts = !has_answered || self.status.number > 0 || !notes.stuck_causes.is_empty();
        let word = |cause| serde_json::json!(cause).as_str().map(String::from);
        counts.then(|| Measures {
            tokens: notes.report.cost.tokens,
            micro_usd: notes.report.cost.micro_usd,
            has_persons_commit: notes.has_persons_commit,
            stuck_causes: notes.stuck_causes.iter().filter_map(word).collect(),
        })
    }

    /// Its own cost, also if it has no [`Self::measures`].
    #[must_use]
    pub const fn cost(&self) -> Cost {
        self.notes.report.cost
    }

    /// What its session had cost in all when that was last counted.
    #[must_use]
    pub const fn metered_cost(&self) -> Cost {
        self.notes.report.metered
    }

    pub(crate) fn stuck_cause(&self, obstacle: &Obstacle) -> StuckCause {
        let head = &self.notes.head;
        match (&obstacle.kind, obstacle.reason.as_str()) {
            (_, messages::HAS_QUESTION | messages::DUPLICATE) => StuckCause::Question,
            (_, messages::NO_CHANGE | messages::UNDONE) => StuckCause::NoChange,
            (ObstacleKind::Approval(_) | ObstacleKind::PassOn, _) => StuckCause::Approval,
            (ObstacleKind::ClosedParent, _) => StuckCause::Question,
            (ObstacleKind::Refusal, _) => StuckCause::Refused,
            (ObstacleKind::Head, _) if head.ci.has_failed() || head.ci.alert.is_some() => StuckCause::Ci,
            (ObstacleKind::Head, _) if head.conflicts => StuckCause::Conflict,
            (ObstacleKind::Head, _) if head.fails_on_target() => StuckCause::Checks,
            (ObstacleKind::Unfinished, reason) if reason.starts_with(messages::CHECKS_FAIL) => {
                StuckCause::Checks
            }
            (ObstacleKind::Unfinished, _) if self.notes.spent_budget.is_some() => StuckCause::Budget,
            (ObstacleKind::Head | ObstacleKind::Unfinished | ObstacleKind::Silence, _) => StuckCause::Session,
        }
    }

    /// Notes a commit that the branch has on the forge.
    pub(crate) fn saw_commit(&mut self, commit: &String) {
        let notes = &mut self.notes;
        // After a restore or an upgrade, the last push is the only one on record.
        let is_known = [&self.status.pushed, &notes.head.previous].contains(&commit)
            || notes.own_commits.contains(commit);
        notes.has_persons_commit |= !is_known && !commit.is_empty();
    }
}
