//! The status of a setup task that has ended. Its file has done its work once it is stored or `init` has written it, so it seldom needs a person.

use super::{Action, Reason, Stage, Status};
use crate::{SessionRecord, State};

impl SessionRecord {
    /// `None` unless its last run was a setup, and has a result.
    pub(super) fn after_setup<'a>(&self, state: &'a State) -> Option<Status<'a>> {
        let order = self.spec.setup_order()?;
        let result = self.task_result(state)?;
        let setup = state.setup(&self.project)?;
        let is_news = order.is_automatic && setup.task == Some(self.id);
        let Some(report) = self.setup_report().filter(|report| report.is_proven()) else {
            let of_host = self.setup_report().map(|report| Reason::Failed(report.failure.clone()));
            let reason = self.cause_of_stop(state).or(of_host);
            let reason = reason.unwrap_or_else(|| Reason::Failed(result.reason.unwrap_or_default()));
            let stage = if is_news && reason != Reason::Stopped { Stage::NeedsYou } else { Stage::Done };
            return Some(Status::new(stage, reason, vec![Action::Logs, Action::SetUp]));
        };
        if !report.changes_file {
            return Some(Status::new(Stage::Done, Reason::NoChanges, Vec::new()));
        }
        let mut actions = vec![Action::Diff, Action::Pull];
        actions.extend(state.forge(&self.project).map(|_| Action::Publish));
        // Only a person can change a committed file.
        Some(if is_news && report.had_committed_file {
            Status::new(Stage::Review, Reason::Changes, actions)
        } else {
            Status::new(Stage::Done, Reason::SetUp, actions)
        })
    }
}
