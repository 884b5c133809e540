//! What follows a runner's end in cluster version 5, the first release. There the result depends on which proof of the end arrives first.
//! Clusters that were not raised to version 6 need exactly this behaviour (rule P22 in docs/protocol.md), so nothing here may change.
//! [`crate::lifecycle`] and a few commands call it.
//!
//! An epoch is one start of a runner. An ended runner is settled once it is proven that none of its processes is left. A runner is lost
//! while the cluster cannot tell whether it runs. When its host loses contact, a `stop` runner stops and may start elsewhere, while a
//! `keep` runner runs on and is never replaced. A fence is the leader's declaration that runners on a silent host are dead, so that they
//! may start elsewhere; it is said to cover those runners. A project may have only so many runners at once; a runner that counts towards
//! that limit is `admitted` and holds a quota place.

use std::sync::Arc;

use crate::event::EventKind;
use crate::id::RunnerId;
use crate::lease::{earlier_boot, effective_policy, waits_for_reboot};
use crate::lifecycle::{
    AfterStop, CLOSED_WHILE_LOST, End, HOST_FENCED, HOST_REBOOTED, KILLED, LOST_WITH_HOST, admit_waiting,
    ask_to_stop, mark_lost, record_end, requeue,
};
use crate::restart::{self, LastStart, RESTART_LIMIT, RESTARTS_MAX, Retry, STABLE_MS, backoff};
use crate::runner::{
    EarlierBoot, Exit, Lost, Marks, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want,
};
use crate::time::Millis;
use crate::tx::Tx;

/// The restart policy's decision about an end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The runner stays ended.
    StaysEnded,
    /// The runner stays ended, since its command failed too often in a row.
    GaveUp,
    /// The runner is queued again.
    Again {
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
    /// The host stopped the command after too long without contact. That is not the command's fault, so it restarts elsewhere (rule P9).
    Expired,
    /// Something other than the command itself ended it.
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
        "lease_expired" => ExitKind::Expired,
        // killed, restarted, host_stopped, host_rebooted, and unknown reasons: requested, or handled by another rule.
        _ => ExitKind::External,
    }
}

/// What follows when the host has reported an epoch's end and nothing of its process tree is left.
fn decide(runner: &RunnerRecord, state: RunnerState, exit: Option<&Exit>, now: Millis) -> Next {
    let Some(retry) = runner.retry.as_ref().filter(|_| runner.want == Want::Run) else {
        return Next::StaysEnded;
    };
    // A runner that ran long enough starts its count of restarts anew.
    let stable = now.since(retry.placed_at) >= STABLE_MS;
    let earlier_attempts = if stable { 0 } else { retry.attempts };
    let again =
        Next::Again { attempts: earlier_attempts.saturating_add(1), delay_ms: backoff(earlier_attempts) };
    match (runner.spec.restart, exit_kind(state, exit)) {
        (RestartPolicy::Never, _) | (_, ExitKind::External) => Next::StaysEnded,
        (_, ExitKind::Expired) => Next::Again { attempts: earlier_attempts, delay_ms: 0 },
        (RestartPolicy::Always, _) => again,
        (RestartPolicy::OnFailure, ExitKind::Success) => Next::StaysEnded,
        (RestartPolicy::OnFailure, ExitKind::Failure) if earlier_attempts >= RESTARTS_MAX => Next::GaveUp,
        (RestartPolicy::OnFailure, ExitKind::Failure) => again,
    }
}

/// Ends a live runner as its host has reported. If none of its processes is left, the restart policy decides what follows.
pub(crate) fn end_as_reported(tx: &mut Tx<'_>, runner: RunnerRecord, mut how: End) {
    let clean = how.settled && how.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let decision = if clean && !runner.restart_wanted {
        decide(&runner, how.state, how.exit.as_ref(), tx.now())
    } else {
        Next::StaysEnded
    };
    if decision == Next::GaveUp {
        (how.state, how.reason) = (RunnerState::Failed, RESTART_LIMIT.into());
    }
    let Next::Again { attempts, delay_ms } = decision else { return end(tx, runner, how) };
    let (id, project) = (runner.id, runner.project.clone());
    record_end(tx, runner, how);
    respawn(tx, id, attempts, delay_ms);
    admit_waiting(tx, &project);
}

/// Handles a runner that was reported as ended earlier, and is only now proven to have no process left (rule P15). Its restart policy
/// may now apply.
pub(crate) fn settled_late(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let name_free = tx.state().live_runner_named(&runner.name).is_none();
    let decision = decide(&runner, runner.state, runner.exit.as_deref(), tx.now());
    let id = runner.id;
    tx.put_runner(runner);
    if let Next::Again { attempts, delay_ms } = decision
        && name_free
    {
        respawn(tx, id, attempts, delay_ms);
    }
}

/// Queues an ended, settled runner again as its policy says.
fn respawn(tx: &mut Tx<'_>, id: RunnerId, attempts: u32, delay_ms: u64) {
    let Some(runner) = tx.state().runner(id).cloned() else { return };
    let policy = runner.spec.restart;
    let not_before = if delay_ms == 0 { Millis(0) } else { tx.now().plus(delay_ms) };
    let placed_at = runner.retry.as_ref().map_or(Millis(0), |retry| retry.placed_at);
    let exit = runner
        .exit
        .clone()
        .unwrap_or_else(|| Arc::new(Exit { reason: runner.reason.clone(), ..Exit::default() }));
    let how = exit.describe();
    let last = runner.epoch.zip(runner.host).map(|(epoch, host)| LastStart { epoch, host, exit });
    let when = if delay_ms == 0 { String::from("now") } else { format!("in {} s", delay_ms / 1000) };
    let why =
        format!("{}: {how}; {} {when}", policy.as_str(), restart::format_restart_count(policy, attempts));
    let retry = Some(Retry { attempts, not_before, placed_at, last, involuntary_restarts: 0 });
    requeue(tx, RunnerRecord { retry, ..runner }, &why);
}

/// Ends a live runner, frees its quota place, and queues it again if that was asked for.
pub(crate) fn end(tx: &mut Tx<'_>, runner: RunnerRecord, how: End) {
    let (project, why) = (runner.project.clone(), how.reason.clone());
    let runner = record_end(tx, runner, how);
    if runner.restart_wanted && runner.settled {
        // Queue it before admitting others, so that it can take back the quota place that it has just freed.
        requeue(tx, runner, &why);
    } else if runner.restart_wanted {
        tx.put_runner(RunnerRecord { restart_wanted: false, ..runner });
    }
    admit_waiting(tx, &project);
}

/// Ends an epoch whose end no host reported, but which is proven or which an operator has declared (rules P8, P15). An epoch that had
/// already ended becomes settled. A `stop` runner is queued again at once, unless it was asked to stop (rule P9). After a fence, a
/// runner that was never reported running is queued again too (rule P10).
pub(crate) fn close_epoch(tx: &mut Tx<'_>, runner: RunnerRecord, reason: &str) {
    let fenced_while_starting = reason == HOST_FENCED && runner.state == RunnerState::Starting;
    let again = fenced_while_starting || runner.on_disconnect == OnDisconnect::Stop;
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
        return;
    }
    let restart_wanted = runner.restart_wanted || (again && runner.want == Want::Run);
    let exit = Some(Exit { reason: reason.to_owned(), ..Exit::default() });
    let how = End { state: RunnerState::Failed, exit, reason: reason.to_owned(), settled: true };
    end(tx, RunnerRecord { restart_wanted, ..runner }, how);
}

/// Handles a runner whose host has a new boot id. That suggests that its processes are gone, but the id may come from a clone of the
/// machine (rule P8). So a runner that should restart stays lost until the reboot is confirmed. Any other fails, but is not settled yet.
pub(crate) fn end_by_reboot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let again = runner.on_disconnect == OnDisconnect::Stop && runner.want == Want::Run;
    if again || runner.restart_wanted {
        if runner.lost.is_none() {
            tx.runner_event(EventKind::RunnerLost, &runner, Lost::HostRebooted.as_str());
        }
        tx.put_runner(RunnerRecord { lost: Some(Lost::HostRebooted), ..runner });
        return;
    }
    let exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
    end(tx, runner, End { state: RunnerState::Failed, exit, reason: HOST_REBOOTED.into(), settled: false });
}

/// `stratavore kill` of one runner.
pub(crate) fn kill(tx: &mut Tx<'_>, runner: RunnerRecord, force: bool) {
    // The last argument says whether the runner is settled.
    let ended = |state, reason: &str, settled| End { state, exit: None, reason: reason.into(), settled };
    // Remember the request id, so that a retry of the kill finds this runner.
    let runner = RunnerRecord { stop_request_id: tx.request_id.or(runner.stop_request_id), ..runner };
    if runner.state == RunnerState::Pending {
        end(tx, runner, ended(RunnerState::Terminated, KILLED, true));
    } else if runner.lost.is_some() && force {
        // End the runner without proof; its host is told to stop any remaining processes when it returns (rule P15). Setting `want` keeps
        // the restart policy from restarting the runner then.
        let has_restart_policy = runner.retry.is_some();
        let want = if has_restart_policy { Want::Stop { force: true } } else { runner.want };
        let runner = RunnerRecord { restart_wanted: false, want, ..runner };
        end(tx, runner, ended(RunnerState::Failed, CLOSED_WHILE_LOST, false));
    } else {
        ask_to_stop(tx, runner, force, AfterStop::End);
    }
}

/// Handles a runner on a removed host (rule P18). If a fence can still cover it, it is lost until then, and is placed elsewhere afterwards.
/// Otherwise it ends now.
pub(crate) fn release_from_removed_host(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let awaits_fence = effective_policy(tx.state(), &runner) == OnDisconnect::Stop
        || (waits_for_reboot(tx.state(), &runner) && runner.is_live());
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
    } else if awaits_fence {
        mark_lost(tx, runner, Lost::HostRemoved);
    } else {
        let runner = RunnerRecord { restart_wanted: false, ..runner };
        let (state, reason) = (RunnerState::Failed, LOST_WITH_HOST.into());
        end(tx, runner, End { state, exit: None, reason, settled: true });
    }
}

/// Called when the cluster is raised to version 6. Runners that are on a host at that moment will end under the new rules, so this adds the
/// data that those rules need.
pub(crate) fn migrate_to_version_6(tx: &mut Tx<'_>) {
    let now = tx.now();
    let on_hosts: Vec<_> = tx.state().runners().filter(|r| r.occupies().is_some()).cloned().collect();
    for runner in on_hosts {
        let boot =
            earlier_boot(tx.state(), &runner).map(|host_epoch| EarlierBoot { host_epoch, widened_ms: 0 });
        let decision = if runner.is_live() {
            Next::StaysEnded
        } else {
            decide(&runner, runner.state, runner.exit.as_deref(), now)
        };
        let retry = match (decision, &runner.retry) {
            (Next::Again { attempts, delay_ms }, Some(retry)) => {
                Some(Retry { attempts, ..retry.clone() }.after(now, delay_ms))
            }
            _ => None,
        };
        if boot.is_none() && retry.is_none() {
            continue;
        }
        let restart_wanted = runner.restart_wanted || retry.is_some();
        let (retry, marks) = (retry.or_else(|| runner.retry.clone()), Marks { boot, ..runner.marks });
        tx.put_runner(RunnerRecord { retry, marks, restart_wanted, ..runner });
    }
}
