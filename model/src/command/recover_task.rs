//! The replicated command `RecoverTask` queues a task again whose host fell silent after its exit, before its work was stored.
//! The host has reported the exit, so the task cannot run twice at once.

use super::{CommandHandler, CommandResult, Senders, Success};
use crate::apply::tx::Tx;
use crate::migration::OldRule;
use crate::runner::lifecycle::requeue;
use crate::session::result::Outcome;
use crate::session::session_of_runner;
use crate::{Exit, HostId, HostState, Millis, OnDisconnect, Reply, RunnerId, SessionRecord, State, Want};

/// With the reason `exited`, the next host would take the start for a restart, and begin the task again.
const RESULT_LOST: &str = "result_lost";
/// Nobody expects an older task to start again, as it would after an upgrade.
const AGE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverTask {
    pub runner: RunnerId,
}

impl CommandHandler for RecoverTask {
    const NAME: &'static str = "recover_task";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let is_due = |session: &SessionRecord| session.recovery_time(state).is_some_and(|at| at <= tx.now());
        if state.runner(self.runner).and_then(|runner| session_of_runner(state, runner)).is_some_and(is_due) {
            recover(tx, self.runner);
        }
        Ok(Success::done(Reply::Done))
    }
}

/// Recovers the tasks of a silent host that is being removed. It cannot return with their work, so they need not wait for it.
pub(super) fn recover_tasks_of(tx: &mut Tx<'_>, host: HostId) {
    let sessions = Vec::from_iter(tx.state().sessions_last_on(host).cloned());
    for session in sessions {
        if let Some(runner) = session.recovery_time(tx.state()).and(session.runner) {
            recover(tx, runner);
        }
    }
}

fn recover(tx: &mut Tx<'_>, id: RunnerId) {
    let Some(mut runner) = tx.state().runner(id).cloned() else { return };
    runner.exit = Some(Exit { reason: RESULT_LOST.into(), ..Exit::default() }.into());
    requeue(tx, runner, RESULT_LOST);
}

impl SessionRecord {
    /// When [`RecoverTask`] is due for this session, if its host stays silent. A pull request has its own recovery.
    #[must_use]
    pub fn recovery_time(&self, state: &State) -> Option<Millis> {
        // A host that found the store full has closed the run, and would have stored it later.
        let is_upload_pending = !self.summary.problem.is_empty()
            && self.task.result.as_ref().is_some_and(|result| result.outcome == Outcome::Unstored);
        let is_unstored = !self.summary.closed || is_upload_pending;
        let runner =
            state.runner(self.runner.filter(|_| self.has_succeeded && is_unstored && !self.deleted)?)?;
        let host = state.host(runner.host?).filter(|host| host.state == HostState::Unreachable)?;
        let at = host.since.plus(runner.hold_ms);
        let can_move = runner.spec.is_agent_task()
            && runner.spec.publishing().is_none()
            && runner.on_disconnect == OnDisconnect::Stop
            && runner.want == Want::Run;
        let is_free = self.owning_runner(state).is_none()
            && !self.is_accepted()
            && state.live_runner_named(&runner.name).is_none();
        (!state.has_old_rule(OldRule::HostFaultsEndTasks)
            && can_move
            && is_free
            && state.now().since(self.active_at.plus(runner.hold_ms)) < AGE_MS_MAX)
            .then_some(at)
    }
}
