//! How other sessions change a task's status: its rival attempts, its successors and the session that has started it. Each piece of work
//! then asks for a person's attention only once.

use uuid::Uuid;

use super::{Action, Reason, Stage, Status};
use crate::workflow::Handed;
use crate::{SessionRecord, State};

impl SessionRecord {
    /// The other sessions whose status can change when this one changes.
    #[must_use]
    pub fn relatives(&self, state: &State) -> Vec<Uuid> {
        let mut relatives = Vec::from_iter(state.children(self.id).map(|child| child.id));
        relatives.extend(self.handed().map(|handed| handed.session));
        if let Some(attempt) = self.attempt() {
            relatives.extend(state.attempts(attempt.task).iter().map(|rival| rival.id));
        }
        relatives
    }

    pub(super) fn among_relatives<'a>(&'a self, state: &'a State, own: Status<'a>) -> Status<'a> {
        if self.is_unfinished(state) || self.task.is_archived {
            return own;
        }
        let status = match self.attempt() {
            Some(attempt) if !attempt.is_chosen => self.among_attempts(state, attempt.task, own),
            _ => own,
        };
        if status.reason == Some(Reason::Changes)
            && let Some(successor) = self.heir(state)
        {
            return Status::new(Stage::Done, Reason::HandedOn { successor }, status.actions);
        }
        // Only a person approves a plan, or reviews a pull request.
        let is_for_person = status.reason == Some(Reason::Plan) || state.contribution_of(self).is_some();
        if status.is_in_inbox()
            && !is_for_person
            && let Some(parent) = self.live_parent(state)
            && let Some(own) = status.reason.clone()
        {
            let reason = Reason::ReadByParent { parent, own: Box::new(own) };
            return Status::new(Stage::Done, reason, status.actions);
        }
        status
    }

    fn is_unfinished(&self, state: &State) -> bool {
        self.owning_runner(state).is_some() || self.is_at_work(state)
    }

    fn live_parent<'a>(&self, state: &'a State) -> Option<&'a Self> {
        let parent = state.session(*self.spec.ancestors().first()?)?;
        parent.owning_runner(state).map(|_| parent)
    }

    /// A successor that has its newest files, and will bring them to a person.
    fn heir<'a>(&self, state: &'a State) -> Option<&'a Self> {
        let is_newest =
            |handed: &Handed| handed.session == self.id && handed.checkpoint == self.summary.checkpoint;
        state.heirs(self.id).find(|heir| {
            heir.handed().any(is_newest)
                && !matches!(heir.own_status(state).reason, Some(Reason::NoChanges | Reason::Stopped))
        })
    }

    /// For an attempt that has ended, and is not chosen.
    fn among_attempts<'a>(&'a self, state: &'a State, task: Uuid, own: Status<'a>) -> Status<'a> {
        let attempts = state.attempts(task);
        if let Some(chosen) = attempts.iter().copied().find(|attempt| attempt.is_chosen()) {
            return Status::new(Stage::Done, Reason::Rejected { chosen }, own.actions);
        }
        if let Some(other) = attempts.iter().copied().find(|attempt| attempt.is_unfinished(state)) {
            return Status::new(Stage::Working, Reason::OtherAttempts { other }, own.actions);
        }
        let has_succeeded =
            |attempt: &Self| attempt.result(state).is_some_and(|result| result.outcome.is_success());
        let open = attempts.iter().copied().filter(|attempt| {
            !attempt.task.is_archived && (has_succeeded(attempt) || attempt.own_status(state).is_in_inbox())
        });
        let Some(speaker) = open.max_by_key(|attempt| (has_succeeded(attempt), attempt.active_at)) else {
            return own;
        };
        if speaker.id != self.id {
            return Status::new(Stage::Done, Reason::OtherAttempts { other: speaker }, own.actions);
        }
        if has_succeeded(self) {
            let succeeded = attempts.iter().filter(|attempt| has_succeeded(attempt)).count();
            let reason = Reason::Choice { succeeded, attempts: attempts.len() };
            Status::new(Stage::Review, reason, [vec![Action::Attempts, Action::Choose], own.actions].concat())
        } else {
            let reason = Reason::AttemptsFailed { attempts: attempts.len() };
            Status::new(Stage::NeedsYou, reason, [vec![Action::Attempts], own.actions].concat())
        }
    }
}
