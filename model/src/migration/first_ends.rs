//! What happens after a runner has ended, under the rules of cluster version 5. Whether the runner restarts depends on how the
//! cluster first learns of the end, for example from the host's report or from a reboot of the host. This is
//! [`super::OldRule::FirstEnds`].
//!
//! Whatever its `on_disconnect` setting, a runner counts as `stop` until it is first reported running (rule P10).
//!
//! Fields of a runner:
//! - `want` is `Run` until someone asks the runner to stop.
//! - `restart_wanted` means that the runner is to be queued again after it ends, whatever its restart policy says.
//! - `retry` holds the state of the restart policy, such as the count of restarts. It is `None` if the runner has no such policy.

use std::sync::Arc;

use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::host::lease::{awaits_reboot_confirmation, earlier_boot_epoch, effective_policy};
use crate::id::RunnerId;
use crate::runner::lifecycle::{
    AfterStop, CLOSED_WHILE_LOST, EpochEnd, HOST_FENCED, HOST_REBOOTED, KILLED, LOST_WITH_HOST,
    admit_waiting, ask_to_stop, mark_lost, record_end, requeue,
};
use crate::runner::restart::{self, PastStart, RESTART_LIMIT, RESTARTS_MAX, Retry, STABLE_MS, backoff_ms};
use crate::runner::{
    EarlierBoot, Exit, LostReason, OnDisconnect, RestartPolicy, RunDetails, RunnerRecord, RunnerState, Want,
};
use crate::time::Millis;

/// What the restart policy decides when a runner has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestartDecision {
    /// The runner stays ended.
    StaysEnded,
    /// The runner stays ended, since its command failed too often in a row.
    GaveUp,
    /// The runner is queued again.
    Restart {
        /// The number of consecutive restarts, including this one.
        attempts: u32,
        delay_ms: u64,
    },
}

/// What an exit says about the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExitKind {
    Success,
    Failure,
    /// The host stopped the command because the host had no contact with the cluster for too long. That is not the command's
    /// fault, so the runner restarts elsewhere (rule P9).
    LeaseExpired,
    /// The command was ended from outside.
    External,
}

fn exit_kind(state: RunnerState, exit: Option<&Exit>) -> ExitKind {
    let reason = exit.map_or("", |exit| exit.reason.split(':').next().unwrap_or_default());
    match reason {
        "" | "exited" => match exit.and_then(|exit| exit.code) {
            Some(0) => ExitKind::Success,
            None if state == RunnerState::Terminated => ExitKind::Success,
            _ => ExitKind::Failure,
        },
        "signaled" | "oom" | "shim_lost" | "start_failed" | "workdir_missing" | "program_missing" => {
            ExitKind::Failure
        }
        "lease_expired" => ExitKind::LeaseExpired,
        // The remaining reasons are killed, restarted, host_stopped, host_rebooted and unknown ones. Such an end was either
        // requested, or is handled by another rule.
        _ => ExitKind::External,
    }
}

/// Decides whether to restart a runner whose host has reported that it has ended and that none of its processes is left.
fn decide_restart(
    runner: &RunnerRecord,
    state: RunnerState,
    exit: Option<&Exit>,
    now: Millis,
) -> RestartDecision {
    let Some(retry) = runner.retry.as_ref().filter(|_| runner.want == Want::Run) else {
        return RestartDecision::StaysEnded;
    };
    // A runner that ran long enough starts its count of restarts anew.
    let ran_long_enough = now.since(retry.placed_at) >= STABLE_MS;
    let earlier_attempts = if ran_long_enough { 0 } else { retry.attempts };
    let restart_after_backoff = RestartDecision::Restart {
        attempts: earlier_attempts.saturating_add(1),
        delay_ms: backoff_ms(earlier_attempts),
    };
    match (runner.spec.restart, exit_kind(state, exit)) {
        (RestartPolicy::Never, _) | (_, ExitKind::External) => RestartDecision::StaysEnded,
        (_, ExitKind::LeaseExpired) => RestartDecision::Restart { attempts: earlier_attempts, delay_ms: 0 },
        (RestartPolicy::Always, _) => restart_after_backoff,
        (RestartPolicy::OnFailure, ExitKind::Success) => RestartDecision::StaysEnded,
        (RestartPolicy::OnFailure, ExitKind::Failure) if earlier_attempts >= RESTARTS_MAX => {
            RestartDecision::GaveUp
        }
        (RestartPolicy::OnFailure, ExitKind::Failure) => restart_after_backoff,
    }
}

/// Ends a live runner as its host has reported. If none of its processes is left, the restart policy decides what follows.
pub(crate) fn end_as_reported(tx: &mut Tx<'_>, runner: RunnerRecord, mut ending: EpochEnd) {
    let no_process_left = ending.settled && ending.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let decision = if no_process_left && !runner.restart_wanted {
        decide_restart(&runner, ending.state, ending.exit.as_ref(), tx.now())
    } else {
        RestartDecision::StaysEnded
    };
    if decision == RestartDecision::GaveUp {
        (ending.state, ending.reason) = (RunnerState::Failed, RESTART_LIMIT.into());
    }
    let RestartDecision::Restart { attempts, delay_ms } = decision else {
        return end_runner(tx, runner, ending);
    };
    let (id, project) = (runner.id, runner.project.clone());
    record_end(tx, runner, ending);
    queue_restart(tx, id, attempts, delay_ms);
    admit_waiting(tx, &project);
}

/// Handles a runner that was reported as ended earlier, and is only now proven to have no process left (rule P15). Its restart
/// policy is applied now.
pub(crate) fn settle_late(tx: &mut Tx<'_>, runner: RunnerRecord) {
    // Names are unique among live runners, and another runner might have taken this name since the end.
    let is_name_free = tx.state().live_runner_named(&runner.name).is_none();
    let decision = decide_restart(&runner, runner.state, runner.exit.as_deref(), tx.now());
    let id = runner.id;
    tx.put_runner(runner);
    if let RestartDecision::Restart { attempts, delay_ms } = decision
        && is_name_free
    {
        queue_restart(tx, id, attempts, delay_ms);
    }
}

/// Queues an ended, settled runner again as its restart policy says.
fn queue_restart(tx: &mut Tx<'_>, id: RunnerId, attempts: u32, delay_ms: u64) {
    let Some(runner) = tx.state().runner(id).cloned() else { return };
    let policy = runner.spec.restart;
    let not_before = if delay_ms == 0 { Millis(0) } else { tx.now().plus(delay_ms) };
    let placed_at = runner.retry.as_ref().map_or(Millis(0), |retry| retry.placed_at);
    let exit = runner
        .exit
        .clone()
        .unwrap_or_else(|| Arc::new(Exit { reason: runner.reason.clone(), ..Exit::default() }));
    let exit_description = exit.describe();
    let last_start = runner.epoch.zip(runner.host).map(|(epoch, host)| PastStart { epoch, host, exit });
    let when = if delay_ms == 0 { String::from("now") } else { format!("in {} s", delay_ms / 1000) };
    let why = format!(
        "{}: {exit_description}; {} {when}",
        policy.as_str(),
        restart::format_restart_count(policy, attempts)
    );
    let retry = Some(Retry { attempts, not_before, placed_at, last: last_start, involuntary_restarts: 0 });
    requeue(tx, RunnerRecord { retry, ..runner }, &why);
}

/// Ends a live runner, frees its quota place, and queues it again if `restart_wanted` is set and the runner is settled.
pub(crate) fn end_runner(tx: &mut Tx<'_>, runner: RunnerRecord, ending: EpochEnd) {
    let (project, why) = (runner.project.clone(), ending.reason.clone());
    let runner = record_end(tx, runner, ending);
    if runner.restart_wanted && runner.settled {
        // Queue the runner before `admit_waiting` hands out quota places, so that the runner can take back the place that it has
        // just freed.
        requeue(tx, runner, &why);
    } else if runner.restart_wanted {
        tx.put_runner(RunnerRecord { restart_wanted: false, ..runner });
    }
    admit_waiting(tx, &project);
}

/// Ends an epoch without a report from its host, because the end is proven in another way or an operator has declared it (rules
/// P8, P15). A runner that had already ended only becomes settled. A live `stop` runner is queued again at once, unless someone
/// had asked to end it (rule P9). After a fence, a `keep` runner that was never reported running is treated in the same way,
/// because it still counts as `stop` (rule P10).
pub(crate) fn close_epoch(tx: &mut Tx<'_>, runner: RunnerRecord, reason: &str) {
    let fenced_while_starting = reason == HOST_FENCED && runner.state == RunnerState::Starting;
    let should_restart = fenced_while_starting || runner.on_disconnect == OnDisconnect::Stop;
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
        return;
    }
    let restart_wanted = runner.restart_wanted || (should_restart && runner.want == Want::Run);
    let exit = Some(Exit { reason: reason.to_owned(), ..Exit::default() });
    let ending = EpochEnd { state: RunnerState::Failed, exit, reason: reason.to_owned(), settled: true };
    end_runner(tx, RunnerRecord { restart_wanted, ..runner }, ending);
}

/// Handles a runner whose host reports a new kernel boot id. A new id suggests a reboot, which would have ended the runner's
/// processes. But the id might instead come from a clone of the machine (rule P8). A runner that should restart therefore stays
/// lost until the reboot is confirmed. Any other runner is marked as failed, but is not settled yet.
pub(crate) fn end_by_reboot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let should_restart = runner.on_disconnect == OnDisconnect::Stop && runner.want == Want::Run;
    if should_restart || runner.restart_wanted {
        if runner.lost.is_none() {
            tx.emit_runner_event(EventKind::RunnerLost, &runner, LostReason::HostRebooted.as_str());
        }
        tx.put_runner(RunnerRecord { lost: Some(LostReason::HostRebooted), ..runner });
        return;
    }
    let exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
    end_runner(
        tx,
        runner,
        EpochEnd { state: RunnerState::Failed, exit, reason: HOST_REBOOTED.into(), settled: false },
    );
}

/// Carries out `stratavore kill` for one runner.
pub(crate) fn kill(tx: &mut Tx<'_>, runner: RunnerRecord, force: bool) {
    // The last argument of this closure says whether the runner is settled.
    let make_end =
        |state, reason: &str, settled| EpochEnd { state, exit: None, reason: reason.into(), settled };
    // Remember the request id, so that a retry of the kill finds this runner.
    let runner = RunnerRecord { stop_request_id: tx.request_id.or(runner.stop_request_id), ..runner };
    if runner.state == RunnerState::Pending {
        end_runner(tx, runner, make_end(RunnerState::Terminated, KILLED, true));
    } else if runner.lost.is_some() && force {
        // End the runner without proof. When its host reconnects, the host is told to stop any remaining processes (rule P15).
        // The runner then becomes settled, and its restart policy would restart it if `want` were still `Run`.
        let has_restart_policy = runner.retry.is_some();
        let want = if has_restart_policy { Want::Stop { force: true } } else { runner.want };
        let runner = RunnerRecord { restart_wanted: false, want, ..runner };
        end_runner(tx, runner, make_end(RunnerState::Failed, CLOSED_WHILE_LOST, false));
    } else {
        ask_to_stop(tx, runner, force, AfterStop::End);
    }
}

/// Handles a runner on a removed host (rule P18). The runner might still be running there. If a fence can later declare the
/// runner dead, the runner is only marked as lost now. It is placed elsewhere after the fence, once the host has been silent for
/// long enough. If no fence is possible, the runner ends now.
pub(crate) fn release_from_removed_host(tx: &mut Tx<'_>, runner: RunnerRecord) {
    // `effective_policy` is the `on_disconnect` setting that actually applies. It is `keep` if the host cannot be fenced.
    let awaits_fence = effective_policy(tx.state(), &runner) == OnDisconnect::Stop
        || (awaits_reboot_confirmation(tx.state(), &runner) && runner.is_live());
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
    } else if awaits_fence {
        mark_lost(tx, runner, LostReason::HostRemoved);
    } else {
        let runner = RunnerRecord { restart_wanted: false, ..runner };
        let (state, reason) = (RunnerState::Failed, LOST_WITH_HOST.into());
        end_runner(tx, runner, EpochEnd { state, exit: None, reason, settled: true });
    }
}

/// Called when the cluster is upgraded to version 6. Runners that are on a host at that moment will end under the new rules, so
/// this adds the data that those rules need.
pub(crate) fn migrate_to_version_6(tx: &mut Tx<'_>) {
    let now = tx.now();
    let on_hosts: Vec<_> = tx.state().runners().filter(|r| r.occupied_host().is_some()).cloned().collect();
    for runner in on_hosts {
        // Version 6 records an unconfirmed reboot of the host in the runner's `run_details.boot` (rule P8). `host_epoch` identifies
        // the lease that the host had before the reboot; it is unrelated to the runner's epoch. The reboot is confirmed once that
        // lease has gone without renewal for longer than the runner could survive without contact with the cluster.
        //
        // During maintenance, runners may survive longer without contact, so the confirmation must wait longer too.
        // `max_extension_ms` is that extra time. The migration adds none.
        let boot = earlier_boot_epoch(tx.state(), &runner).map(|host_epoch| EarlierBoot {
            host_epoch,
            max_extension_ms: 0,
            might_lack_deadline: false,
        });
        // An ended runner occupies a host only until it is settled, so the ended runners in `on_hosts` are all unsettled. Version
        // 5 would decide on their restart when they settle. Version 6 expects that decision to have been made when they ended, so
        // the migration makes it now.
        let has_ended = !runner.is_live();
        let decision = has_ended.then(|| decide_restart(&runner, runner.state, runner.exit.as_deref(), now));
        let retry = match (decision, &runner.retry) {
            (Some(RestartDecision::Restart { attempts, delay_ms }), Some(retry)) => {
                Some(Retry { attempts, ..retry.clone() }.with_delay(now, delay_ms))
            }
            _ => None,
        };
        if boot.is_none() && retry.is_none() {
            continue;
        }
        let restart_wanted = runner.restart_wanted || retry.is_some();
        let (retry, run_details) =
            (retry.or_else(|| runner.retry.clone()), RunDetails { boot, ..runner.run_details });
        tx.put_runner(RunnerRecord { retry, run_details, restart_wanted, ..runner });
    }
}
