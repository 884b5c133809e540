//! Decides whether a session that could not start is tried on another host.
//!
//! A host cannot tell whether it is to blame: a repository that it does not reach may be down for all. So every failed preparation is
//! tried elsewhere, but only a few times. The host reports the failure before the runner exits, which proves that nothing has run.

use super::{SessionRecord, SessionState, Summary, session_of_runner};
use crate::host::fit::{Need, first_misfit_reason};
use crate::migration::OldRule;
use crate::runner::lifecycle::EpochEnd;
use crate::runner::{OnDisconnect, RunnerRecord, RunnerState, Want};
use crate::state::State;

/// The exit code with which a session's runner reports that it could not start the coding agent.
pub(super) const NOT_STARTED_EXIT_CODE: i32 = 125;
const HOSTS_TRIED_MAX: usize = 3;
/// What the start of a session waits for between its host's report and the runner's end.
const ANOTHER_HOST: &str = "another host";

fn has_another_host(state: &State, runner: &RunnerRecord) -> bool {
    let tried = Vec::from_iter(runner.hosts_that_failed_to_start().chain(runner.host));
    let need = Need::of(runner);
    !state.has_old_rule(OldRule::NoOtherHostTried)
        && runner.want == Want::Run
        && runner.spec.on_disconnect == OnDisconnect::Stop
        && tried.len() < HOSTS_TRIED_MAX
        && state.hosts().any(|host| {
            !tried.contains(&host.id)
                && first_misfit_reason(host, &state.host_load(host.id), &need.ignoring_busy()).is_none()
        })
}

/// Keeps a session `starting` whose preparation has failed, if it will get another host. Nobody is then told of a failure.
pub(crate) fn defer_failure(state: &State, session: &SessionRecord, reported: &mut Summary) {
    let has_failed = reported.tree.is_empty() && reported.closed && reported.state() == SessionState::Failed;
    let runner = session
        .owning_runner(state)
        .filter(|runner| runner.epoch == session.resume_point.map(|point| point.epoch));
    if has_failed && runner.is_some_and(|runner| runner.is_live() && has_another_host(state, runner)) {
        reported.activity = SessionState::Starting.as_str().into();
        reported.start.get_or_insert_default().waits_for = ANOTHER_HOST.into();
    }
}

/// Turns an exit with [`NOT_STARTED_EXIT_CODE`] into a failed start, which is repeated, if another host is left to try. So it does if the
/// session was resuming automatically, since nobody is there to read the error.
pub(crate) fn detect(state: &State, runner: &RunnerRecord, end: &mut EpochEnd) {
    let Some(exit) =
        end.exit.as_mut().filter(|exit| exit.code == Some(NOT_STARTED_EXIT_CODE) && exit.reason == "exited")
    else {
        return;
    };
    let unstarted = if state.has_old_rule(OldRule::NoOtherHostTried) {
        0
    } else {
        runner.hosts_that_failed_to_start().count()
    };
    // A plain command cannot resume.
    let is_resuming = runner.restarts as usize > unstarted
        && runner.spec.session.as_ref().is_some_and(|spec| spec.agent != "command");
    let reason = match session_of_runner(state, runner) {
        _ if is_resuming => "start_failed".to_owned(),
        // No program starts before its run has a resume point.
        Some(session) if session.resume_point.map(|point| point.epoch) != runner.epoch => {
            if !has_another_host(state, runner) {
                return;
            }
            "start_failed".to_owned()
        }
        Some(SessionRecord { summary, .. }) if is_deferred(state, summary) => {
            format!("start_failed: {}", summary.detail)
        }
        // Its files were prepared, and then its sandbox has failed.
        Some(_)
            if !state.has_old_rule(OldRule::HostFaultsEndTasks)
                && runner.spec.is_agent_task()
                && runner.spec.isolation.is_sandboxed()
                && has_another_host(state, runner) =>
        {
            "start_failed".to_owned()
        }
        _ => return,
    };
    exit.reason.clone_from(&reason);
    end.reason = reason;
    end.state = RunnerState::Failed;
}

fn is_deferred(state: &State, summary: &Summary) -> bool {
    !state.has_old_rule(OldRule::NoOtherHostTried)
        && summary.closed
        && summary.start.as_ref().is_some_and(|start| start.waits_for == ANOTHER_HOST)
}
