//! Waits to see whether a runner starts again after it has exited. Its restart policy or a manual restart can start it again.
//! `attach` and `logs --follow` use this module to continue with the next start. Later starts have higher epochs.

use stratavore_proto::v1::{Epoch, Exit, RestartPolicy, Runner, RunnerFilter, RunnerState};

use crate::app::App;
use crate::cmd::watch::RunnerChanges;
use crate::errors::{Exit as CliExitCode, Failure, Result};
use crate::filter;
use crate::view;

/// The exit reason of a manual restart. A new start always follows it, whatever the restart policy is.
const RESTARTED: &str = "restarted";

/// The outcome of waiting for a runner's next start.
#[derive(Debug)]
pub(crate) enum NextStart {
    /// The runner runs again, under a newer epoch.
    Started(Runner),
    /// The runner has ended permanently.
    Ended(Runner),
}

/// Whether the runner might start again after this exit.
pub(crate) fn might_start_again(runner: &Runner, exit: &Exit) -> bool {
    let policy = runner.spec.as_ref().map_or(RestartPolicy::Never, |spec| spec.restart());
    // The reason "exited" means that the command ended by itself. If it ended for any other reason, such as a reboot of the host,
    // the cluster might resume the runner's coding-agent session even without a restart policy.
    exit.reason == RESTARTED
        || (has_session(runner) && exit.reason != "exited")
        || !matches!(policy, RestartPolicy::Never | RestartPolicy::Unspecified)
}

/// Whether the runner belongs to a coding-agent session, which can continue on another host.
pub(crate) fn has_session(runner: &Runner) -> bool {
    runner.spec.as_ref().is_some_and(|spec| spec.session.is_some())
}

/// Whether the runner is waiting to be restarted.
pub(crate) fn is_waiting_for_restart(runner: &Runner) -> bool {
    runner.state() == RunnerState::Pending && runner.restarts > 0
}

/// Waits until the runner has a start newer than `last_shown`, or has ended permanently. `last_shown` is the start whose output
/// the caller has already shown; with `None`, any start counts. Prints one message for each restart that it waits for.
///
/// # Errors
/// Fails when no node replies any more, or when the runner's record has been removed.
pub(crate) async fn wait_for_start_after(
    app: &App,
    id: &str,
    last_shown: Option<Epoch>,
) -> Result<NextStart> {
    let filter = RunnerFilter { runners: vec![id.to_owned()], include_ended: true, ..Default::default() };
    let mut changes = RunnerChanges::new(app, filter);
    // The runner's restart count when the last message was printed.
    let mut announced_restart = None;
    loop {
        let change = changes.next().await?;
        if change.removed.iter().any(|removed| removed == id) {
            return Err(Failure::new(CliExitCode::NotFound, format!("{id} is gone"))
                .cause("its record was removed meanwhile")
                .advise("stratavore runners --all"));
        }
        let Some(runner) = change.runners.into_iter().find(|changed| changed.id == id) else { continue };
        if view::runner::is_ended(&runner) {
            return Ok(NextStart::Ended(runner));
        }
        match runner.state() {
            RunnerState::Pending if announced_restart.replace(runner.restarts) != Some(runner.restarts) => {
                print_wait_message(&runner)
            }
            RunnerState::Pending | RunnerState::Starting => {}
            _ if is_newer(runner.epoch.as_ref(), last_shown.as_ref()) => {
                return Ok(NextStart::Started(runner));
            }
            _ => {}
        }
    }
}

fn is_newer(current: Option<&Epoch>, last_shown: Option<&Epoch>) -> bool {
    let key = |epoch: &Epoch| (epoch.incarnation, epoch.index);
    current.map(key) > last_shown.map(key)
}

fn print_wait_message(runner: &Runner) {
    let name = &runner.name;
    // `not_before_unix_ms` is the earliest time of the restart, or 0 if there is no delay.
    let text = match (runner.not_before_unix_ms, runner.reason.as_str()) {
        _ if view::runner::is_parked(runner) => {
            format!("{name} is {}; it resumes by itself", view::runner::reason(runner))
        }
        (0, "") => format!("{name} is restarting"),
        (0, reason) => format!("{name} is waiting to restart: {reason}"),
        // For example: "web exited with 1; restart 2 of 3 in 4s; Ctrl-C stops waiting".
        _ => format!("{name} {}; Ctrl-C stops waiting", view::runner::next_start_text(runner)),
    };
    view::print_message(&filter::one_line(&text));
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::RunnerSpec;

    use super::*;

    #[test]
    fn a_restart_policy_or_a_manual_restart_allows_another_start() {
        let runner = |policy: RestartPolicy| Runner {
            spec: Some(RunnerSpec { restart: policy.into(), ..Default::default() }),
            ..Default::default()
        };
        let exit = |reason: &str| Exit { reason: reason.to_owned(), ..Default::default() };
        assert!(!might_start_again(&runner(RestartPolicy::Never), &exit("exited")));
        assert!(!might_start_again(&Runner::default(), &exit("exited")));
        assert!(might_start_again(&runner(RestartPolicy::Never), &exit("restarted")));
        assert!(might_start_again(&runner(RestartPolicy::Always), &exit("exited")));
    }

    #[test]
    fn a_start_is_newer_by_incarnation_and_then_by_index() {
        let epoch = |incarnation, index| Epoch { incarnation, index };
        assert!(is_newer(Some(&epoch(1, 5)), Some(&epoch(1, 4))));
        assert!(is_newer(Some(&epoch(2, 1)), Some(&epoch(1, 4))));
        assert!(!is_newer(Some(&epoch(1, 4)), Some(&epoch(1, 4))));
        assert!(is_newer(Some(&epoch(1, 4)), None) && !is_newer(None, None));
    }
}
