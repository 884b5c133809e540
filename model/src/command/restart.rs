//! The replicated command `Restart`, which implements `stratavore restart`. The runner keeps its id and gets a new epoch.

use serde::Serialize;

use crate::apply::dedup::StoredReply;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::migration::OldRule;
use crate::runner::lifecycle::{AfterStop, ask_to_stop, requeue};
use crate::runner::restart::Retry;
use crate::runner::{RunnerRecord, RunnerState};
use crate::session::owner;
use crate::state::canonical::Format;
use crate::state::query::resolve_runner;
use crate::time::Millis;

/// Starts a runner again. If it is still running, it is stopped first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Restart {
    /// The runner's id, unique id prefix or name.
    pub runner: String,
}

impl CommandHandler for Restart {
    const NAME: &'static str = "restart";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    /// The command is refused when the backlog of events that wait for export is nearly full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("runner", [&self.runner]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let runner = resolve_runner(tx.state(), &self.runner)?.clone();
        let runner = super::pause_runner::unpause(tx, runner);
        let id = runner.id;
        check_command_line_is_known(tx, &runner)?;
        check_keys_are_known(tx, &runner)?;
        // `retry` is the state of automatic restarts: how many were made in a row, and the *back-off*, the wait before the next
        // one. A manual restart resets both.
        let retry = runner.retry.clone().map(Retry::reset_counts);
        if runner.lost.is_some() {
            let message = format!(
                "the host of runner {} does not answer, so the runner might still be running",
                runner.name
            );
            let next = "wait for the host, or run `stratavore kill --force` to mark the runner as ended";
            return Err(Rejected::new(Code::HostDisconnected, message, next).with_field("runner"));
        }
        match runner.state {
            RunnerState::Pending => cancel_back_off(tx, RunnerRecord { retry, ..runner }),
            RunnerState::Terminated | RunnerState::Failed => {
                check_restartable(tx, &runner)?;
                // The runner might have run a coding-agent session. Refuse the restart if another runner has since resumed that
                // session, or if the session no longer exists.
                owner::check_still_owns(tx.state(), &runner)?;
                // `stop_request_id` identifies the last request to stop or restart the runner.
                let stop_request_id = tx.request_id.or(runner.stop_request_id);
                requeue(tx, RunnerRecord { stop_request_id, retry, ..runner }, REQUESTED_BY_USER);
            }
            RunnerState::Starting | RunnerState::Running | RunnerState::Paused | RunnerState::Stopping => {
                if runner.retry != retry {
                    tx.put_runner(RunnerRecord { retry: retry.clone(), ..runner.clone() });
                }
                let force = false;
                ask_to_stop(tx, RunnerRecord { retry, ..runner }, force, AfterStop::Restart);
            }
        }
        Ok(Success { reply: Reply::Restarted(id), stored: StoredReply::Restarted(id) })
    }
}

/// The reason that is recorded for a manual restart. The text is replicated, so it must not change.
const REQUESTED_BY_USER: &str = "asked for";

/// Ends the back-off of a pending runner, if it has one. `runner` is the new record, in which the caller has already cleared the
/// back-off. So this function looks at the old record in the state to see whether the runner had a back-off.
pub(super) fn cancel_back_off(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let is_backing_off =
        |runner: &RunnerRecord| runner.retry.as_ref().is_some_and(|retry| retry.not_before > Millis(0));
    if tx.state().runner(runner.id).is_some_and(is_backing_off) {
        // `reason` says why the runner is waiting. A runner that is not admitted still waits for the quota, so its reason stays.
        let reason = if runner.admitted { String::new() } else { runner.reason.clone() };
        let runner = RunnerRecord { reason, ..runner };
        tx.emit_runner_event(EventKind::RunnerRestarted, &runner, REQUESTED_BY_USER);
        tx.put_runner(runner);
    }
}

/// Refuses a runner whose command line is unknown. That is the case if the cluster has no record of the launch, and learned of
/// the runner only from its host's report (rule P14 in docs/internals/protocol.md).
fn check_command_line_is_known(tx: &Tx<'_>, runner: &RunnerRecord) -> Result<(), Rejected> {
    if !runner.is_command_unknown() || tx.state().has_old_rule(OldRule::UncheckedRestarts) {
        return Ok(());
    }
    let message =
        format!("the cluster does not know what runner {} ({}) was started with", runner.name, runner.id);
    let next = format!("run `stratavore kill {}`, then launch the same command as a new runner", runner.id);
    Err(Rejected::new(Code::NotSupportedYet, message, next).with_field("runner"))
}

/// Refuses a session that a restore has brought back without the values of its variables (rule S17).
fn check_keys_are_known(tx: &Tx<'_>, runner: &RunnerRecord) -> Result<(), Rejected> {
    let applies = runner.spec.session.is_some() && !tx.state().has_old_rule(OldRule::RestoresForgetTasks);
    let Some(lack) = crate::session::restored::Lack::of_keys(&runner.spec).filter(|_| applies) else {
        return Ok(());
    };
    let message = format!("{} cannot start again as it was, because {}", runner.name, lack.why);
    let next = format!("once it has ended, run `stratavore resume {} -e NAME=VALUE`", runner.name);
    Err(Rejected::bad_argument("runner", message, next))
}

fn check_restartable(tx: &Tx<'_>, runner: &RunnerRecord) -> Result<(), Rejected> {
    if !runner.settled {
        let message = match runner.exit.as_ref().filter(|exit| !exit.leftovers.is_empty()) {
            Some(exit) => format!("processes of its last start are left: {}", exit.leftovers.join(", ")),
            None => "the end of its last start is not confirmed yet".into(),
        };
        let next = "end any remaining processes on the host, or launch a new runner";
        return Err(Rejected::new(Code::RunnerUnsettled, message, next).with_field("runner"));
    }
    if let Some(other) = tx.state().live_runner_named(&runner.name) {
        let message = format!("a live runner ({}) is called {} now", other.id, other.name);
        return Err(Rejected::new(Code::NameTaken, message, "launch a new runner").with_field("runner"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::state::query::{RequiredHostAction, desired_set};
    use crate::{Epoch, Exit, HostId, RunnerId};

    /// Returns a test cluster with one running runner, in a project whose quota is one runner. In the tests, the number passed to
    /// `lab.build_observation` is the sequence number of the host's report.
    fn lab_with_running_runner() -> (Lab, HostId, RunnerId, Epoch) {
        let mut lab = Lab::new();
        let (host_slots, quota, runner_count) = (4, 1, 1);
        let host = lab.add_connected_host("a", host_slots);
        lab.create_project("web", quota).unwrap();
        let runner = lab.launch("web", runner_count)[0];
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
        (lab, host, runner, epoch)
    }

    #[test]
    fn an_ended_runner_gets_a_new_epoch_and_keeps_its_id() {
        let (mut lab, host, runner, first) = lab_with_running_runner();
        lab.report(host, vec![lab.build_observation(runner, first, 2, RunnerState::Failed)]).unwrap();
        lab.restart(runner).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().restarts, 1);
        let second = lab.assign(runner, host).unwrap();
        assert!(second > first);
        // The host's report about the first start is stale now.
        lab.report(host, vec![lab.build_observation(runner, first, 9, RunnerState::Terminated)]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Starting);
    }

    #[test]
    fn a_live_runner_is_stopped_first() {
        let (mut lab, host, runner, epoch) = lab_with_running_runner();
        lab.restart(runner).unwrap();
        let want = RequiredHostAction::Stop { force: false, reason: "restarted".into() };
        // `desired_set` lists what the host must do with each of its runners.
        assert_eq!(desired_set(&lab.state, host)[0].want, want);
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.admitted, record.epoch), (RunnerState::Pending, true, None));
    }

    #[test]
    fn a_later_kill_cancels_the_restart() {
        let (mut lab, host, runner, epoch) = lab_with_running_runner();
        lab.restart(runner).unwrap();
        let force = false;
        lab.kill(&[runner], force).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Terminated);
    }

    #[test]
    fn a_runner_that_leaves_processes_behind_is_not_restarted() {
        let (mut lab, host, runner, epoch) = lab_with_running_runner();
        lab.restart(runner).unwrap();
        let mut exited = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["7 sh".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Terminated);
    }

    #[test]
    fn a_runner_that_is_restarted_while_live_stays_admitted_ahead_of_waiting_runners() {
        let (mut lab, host, runner, epoch) = lab_with_running_runner();
        let waiting = lab.launch("web", 1)[0];
        lab.restart(runner).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert!(lab.state.runner(runner).unwrap().admitted);
        assert!(!lab.state.runner(waiting).unwrap().admitted);
        let force = false;
        lab.kill(&[runner], force).unwrap();
        lab.restart(runner).unwrap();
        // A runner that is restarted after it has ended waits for the quota like any other.
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.admitted, record.reason.as_str()), (false, "quota_reached"));
    }

    #[test]
    fn a_restart_is_refused_while_the_previous_start_might_still_be_running() {
        let (mut lab, host, runner, epoch) = lab_with_running_runner();
        lab.mark_unreachable(host).unwrap();
        assert_eq!(lab.restart(runner).unwrap_err().code, Code::HostDisconnected);
        let force = true;
        lab.kill(&[runner], force).unwrap();
        assert_eq!(lab.restart(runner).unwrap_err().code, Code::RunnerUnsettled);
        let mut exited = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["7 sh".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        assert_eq!(lab.restart(runner).unwrap_err().code, Code::RunnerUnsettled);
        lab.report(host, vec![lab.build_observation(runner, epoch, 3, RunnerState::Terminated)]).unwrap();
        lab.restart(runner).unwrap();
    }
}
