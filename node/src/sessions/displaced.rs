//! Stops a run from before a restore if its session has been resumed since (rule S1 in docs/internals/protocol.md).
//!
//! A restored cluster shows a session as the backup has it. So a user can resume a session that looks ended, before its host has reported
//! that it runs. That run is *displaced*: it cannot become the owner again, and the new run cannot start while it is alive.

use stratavore_journal::conversation;
use stratavore_model::command::{Kill, Selector};
use stratavore_model::session::SessionState;
use stratavore_model::{Actor, Command, RunnerRecord, State, Want};

use super::Sessions;
use super::calls::SessionRun;
use crate::error::ApiError;

/// Whether the conversation has continued without the run, whose further work is therefore late.
pub(super) fn is_superseded(state: &State, run: SessionRun) -> bool {
    let resume_point = state.session(run.session).and_then(|row| row.resume_point);
    resume_point.is_some_and(|point| point.epoch > run.epoch)
}

/// Whether stopping the run would interrupt no work. `activity` is what its host reported last.
fn is_between_turns(activity: Option<SessionState>) -> bool {
    use SessionState::{Failed, Idle, Parked, Throttled, Waiting};
    matches!(activity, Some(Idle | Waiting | Throttled | Parked | Failed))
}

/// The runners that might carry out the run, if it must be stopped now. Runners that were placed together share their epoch.
fn candidates(state: &State, run: SessionRun, activity: Option<SessionState>) -> Vec<&RunnerRecord> {
    let Some(row) = state.session(run.session) else { return Vec::new() };
    let has_epoch = |runner: &RunnerRecord| runner.host == Some(run.host) && runner.epoch == Some(run.epoch);
    let has_other_owner = row.owning_runner(state).is_some_and(|owner| !has_epoch(owner));
    let must_stop = is_superseded(state, run) || (has_other_owner && is_between_turns(activity));
    if !must_stop {
        return Vec::new();
    }
    state
        .runners_on(run.host)
        .filter(|runner| has_epoch(runner) && runner.is_live() && runner.want == Want::Run)
        .filter(|runner| runner.spec.session.as_ref().is_none_or(|spec| spec.id == run.session))
        .collect()
}

impl Sessions {
    /// Stops the run if it is displaced. While the new run is still waiting for it, it may finish its turn first.
    pub(super) async fn stop_if_displaced(
        &self,
        run: SessionRun,
        activity: Option<SessionState>,
    ) -> Result<(), ApiError> {
        let runners: Vec<String> = self.raft.read(|state| {
            candidates(state, run, activity).iter().map(|runner| runner.id.to_string()).collect()
        });
        if runners.is_empty() {
            return Ok(());
        }
        let scope = run.session.to_string();
        let ends = conversation::journal_ends(self, &scope).await?;
        let Some(end) = ends.into_iter().find(|end| end.epoch == run.journal_number()) else {
            let reason = "the host has not sent the run's journal yet".to_owned();
            return Err(ApiError::Store(stratavore_store::Error::Unavailable(reason)));
        };
        let runner = conversation::read_begin_record(self, &scope, end).await?.runner;
        if runners.contains(&runner) {
            tracing::info!(session = %run.session, runner, "stopping a run from before the restore, because the session was resumed since");
            let selector = Selector::Runners(vec![runner]);
            self.propose(Actor::System, Command::Kill(Kill { selector, force: false })).await?;
        }
        Ok(())
    }
}
