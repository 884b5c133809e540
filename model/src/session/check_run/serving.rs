//! Decides when a check run can take the place of a run of the session.
//!
//! The rule is that it must come to the same result. It sees only the stored files, and cannot add to the task's journal.

use super::super::change::{DETACHED_BASE, LOST_WORK};
use super::super::checks::CheckStatus;
use super::super::result::Outcome;
use crate::migration::OldRule;
use crate::{HostRecord, HostState, SessionRecord, State};

/// The kinds of warning that no checks resolve.
const LASTING_WARNINGS: [&str; 5] =
    [LOST_WORK, DETACHED_BASE, "rewound", "second_opinion", crate::session::change::UNRUN_SUITE];
/// The name under which a host lists conflicts among the failed checks.
const MERGE: &str = "git merge";

impl SessionRecord {
    /// Whether a check run can stand in for the session's own checks of its newest files. Outside a sandbox, those may rely on ignored
    /// files that no checkpoint has. After a check run that has decided nothing, the session does it itself.
    #[must_use]
    pub fn can_use_check_run(&self, state: &State) -> bool {
        let can_do_it = |host: &HostRecord| {
            host.state == HostState::Ready && host.has_check_runs() && self.spec.isolation.is_offered_by(host)
        };
        !state.has_old_rule(OldRule::ChecksNeedModel)
            && self.spec.isolation.is_sandboxed()
            && self.stored_checkpoint().is_some()
            && self.current_change().is_some_and(|change| change.commands.is_some())
            && !self.lacks_verdict(state)
            && !self.has_outdated_warnings()
            && state.hosts().any(can_do_it)
    }

    /// Whether the last check run on its newest files has ended without a verdict that counts.
    #[must_use]
    pub fn lacks_verdict(&self, state: &State) -> bool {
        let (Some(run), Some(change)) = (self.current_check_run(), self.current_change()) else {
            return false;
        };
        match &run.verdict {
            Some(verdict) => verdict.commands != change.commands,
            None => run.running_session(state).is_none(),
        }
    }

    /// Whether a check run is at work on its newest files.
    #[must_use]
    pub fn awaits_verdict(&self, state: &State) -> bool {
        self.current_check_run().is_some_and(|run| run.running_session(state).is_some())
    }

    /// Whether its host can commit its files, and merge people's commits, while it rests. A check run then checks the commit.
    #[must_use]
    pub fn can_be_committed_at_rest(&self, state: &State) -> bool {
        let host = self.resume_point.and_then(|point| state.host(point.host));
        let has_no_checks = self.current_change().is_some_and(|change| change.commands.is_none());
        !state.has_old_rule(OldRule::ChecksNeedModel)
            && self.owning_runner(state).is_none()
            && self.spec.isolation.is_sandboxed()
            && self.stored_checkpoint().is_some()
            && host.is_some_and(|host| host.state == HostState::Ready && host.has_check_runs())
            && (has_no_checks || self.can_use_check_run(state))
    }

    /// Whether its last run has ended in order, so that it succeeds if its newest files pass. Only the session can clear a failure
    /// that it has found on those very files, or conclude a merge.
    pub(super) fn depends_only_on_checks(&self, state: &State) -> bool {
        let Some(change) = self.current_change() else { return false };
        let mut results = change.report.iter().flat_map(|report| &report.results);
        let outcome = self.task_result(state).map(|result| result.outcome);
        matches!(outcome, Some(Outcome::Succeeded | Outcome::ChecksFailed))
            && self.summary.report.as_ref().is_none_or(|report| report.problem.is_none())
            && CheckStatus::parse(&change.checks) != CheckStatus::Failed
            && !results.any(|result| result.command == MERGE)
    }

    /// Whether it has warnings about earlier files, which only its own checks can resolve.
    fn has_outdated_warnings(&self) -> bool {
        self.current_change().is_some_and(|change| {
            CheckStatus::parse(&change.checks).is_due()
                && change.warnings.iter().any(|warning| !LASTING_WARNINGS.contains(&warning.kind.as_str()))
        })
    }
}
