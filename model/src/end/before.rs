//! What follows a runner's end before cluster version 6, as in the first release (P22): it depends on which proof arrives first. Used
//! only by [`crate::lifecycle`] and the commands whose old behaviour is kept here; nothing new is added.

use std::sync::Arc;

use crate::event::EventKind;
use crate::id::RunnerId;
use crate::lease::{earlier_boot, effective_policy, waits_for_reboot};
use crate::lifecycle::{
    After, CLOSED_WHILE_LOST, End, HOST_FENCED, HOST_REBOOTED, KILLED, LOST_WITH_HOST, admit_waiting,
    ask_to_stop, lose, note_end, requeue,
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
    /// It stays ended.
    Over,
    /// It stays ended, since its command failed too often in a row.
    GaveUp,
    Again {
        /// With this one.
        attempts: u32,
        delay_ms: u64,
    },
}

/// What an exit says about the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Own {
    Success,
    Failure,
    /// Its host had no contact for its hold. Not the command's fault: it restarts elsewhere, as after a fence (P9).
    Expired,
    /// Somebody ended it.
    Not,
}

fn own(state: RunnerState, exit: Option<&Exit>) -> Own {
    let reason = exit.map_or("", |exit| exit.reason.split(':').next().unwrap_or_default());
    match reason {
        "" | "exited" => match exit.and_then(|exit| exit.code) {
            Some(0) => Own::Success,
            None if state == RunnerState::Terminated => Own::Success,
            _ => Own::Failure,
        },
        "signaled" | "oom" | "shim_lost" | "start_failed" | "workdir_missing" | "program_missing" => {
            Own::Failure
        }
        "lease_expired" => Own::Expired,
        // killed, restarted, host_stopped, host_rebooted, and unknown reasons: requested, or handled by another rule.
        _ => Own::Not,
    }
}

/// What follows when the host has reported an epoch's end and nothing of its process tree is left.
fn next(runner: &RunnerRecord, state: RunnerState, exit: Option<&Exit>, now: Millis) -> Next {
    let Some(retry) = runner.retry.as_ref().filter(|_| runner.want == Want::Run) else { return Next::Over };
    let stable = now.since(retry.placed_at) >= STABLE_MS;
    let before = if stable { 0 } else { retry.attempts };
    let again = Next::Again { attempts: before.saturating_add(1), delay_ms: backoff(before) };
    match (runner.spec.restart, own(state, exit)) {
        (RestartPolicy::Never, _) | (_, Own::Not) => Next::Over,
        (_, Own::Expired) => Next::Again { attempts: before, delay_ms: 0 },
        (RestartPolicy::Always, _) => again,
        (RestartPolicy::OnFailure, Own::Success) => Next::Over,
        (RestartPolicy::OnFailure, Own::Failure) if before >= RESTARTS_MAX => Next::GaveUp,
        (RestartPolicy::OnFailure, Own::Failure) => again,
    }
}

/// Ends a live runner as its host reports it. Its restart policy decides what follows, once nothing of it is left.
pub(crate) fn end_as_reported(tx: &mut Tx<'_>, runner: RunnerRecord, mut how: End) {
    let clean = how.settled && how.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let follows = if clean && !runner.restart_wanted {
        next(&runner, how.state, how.exit.as_ref(), tx.now())
    } else {
        Next::Over
    };
    if follows == Next::GaveUp {
        (how.state, how.reason) = (RunnerState::Failed, RESTART_LIMIT.into());
    }
    let Next::Again { attempts, delay_ms } = follows else { return end(tx, runner, how) };
    let (id, project) = (runner.id, runner.project.clone());
    note_end(tx, runner, how);
    respawn(tx, id, attempts, delay_ms);
    admit_waiting(tx, &project);
}

/// Handles the late proof that no process is left of a runner reported as ended (P15): now its restart policy may apply.
pub(crate) fn settled_late(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let name_free = tx.state().live_runner_named(&runner.name).is_none();
    let follows = next(&runner, runner.state, runner.exit.as_deref(), tx.now());
    let id = runner.id;
    tx.put_runner(runner);
    if let Next::Again { attempts, delay_ms } = follows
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
    let how = exit.words();
    let last = runner.epoch.zip(runner.host).map(|(epoch, host)| LastStart { epoch, host, exit });
    let when = if delay_ms == 0 { String::from("now") } else { format!("in {} s", delay_ms / 1000) };
    let why = format!("{}: {how}; {} {when}", policy.as_str(), restart::count_words(policy, attempts));
    let retry = Some(Retry { attempts, not_before, placed_at, last, setbacks: 0 });
    requeue(tx, RunnerRecord { retry, ..runner }, &why);
}

/// Ends a live runner, frees its quota place, and queues it again if that was asked for.
pub(crate) fn end(tx: &mut Tx<'_>, runner: RunnerRecord, how: End) {
    let (project, why) = (runner.project.clone(), how.reason.clone());
    let runner = note_end(tx, runner, how);
    if runner.restart_wanted && runner.settled {
        // Its quota place is free while it is re-queued, so it may take it again.
        requeue(tx, runner, &why);
    } else if runner.restart_wanted {
        tx.put_runner(RunnerRecord { restart_wanted: false, ..runner });
    }
    admit_waiting(tx, &project);
}

/// Ends an epoch whose end was not reported but is proven or attested (P8, P15); an epoch that had already ended is settled. Restartable
/// work is queued immediately, unless a stop was requested (P9); for a fence, a runner not yet known to run counts as restartable too
/// (P10).
pub(crate) fn close(tx: &mut Tx<'_>, runner: RunnerRecord, reason: &str) {
    let starting = reason == HOST_FENCED && runner.state == RunnerState::Starting;
    let again = starting || runner.on_disconnect == OnDisconnect::Stop;
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
        return;
    }
    let restart_wanted = runner.restart_wanted || (again && runner.want == Want::Run);
    let exit = Some(Exit { reason: reason.to_owned(), ..Exit::default() });
    let end_of = End { state: RunnerState::Failed, exit, reason: reason.to_owned(), settled: true };
    end(tx, RunnerRecord { restart_wanted, ..runner }, end_of);
}

/// P8: a new boot id suggests that a runner's process tree is gone, but is not enough proof to restart it. Runners to be restarted stay
/// lost until the reboot is confirmed; the others fail, with the proof still outstanding.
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
    let ended = |state, reason: &str, settled| End { state, exit: None, reason: reason.into(), settled };
    // A runner that is never restarted must not be marked as wanting a restart.
    let runner = RunnerRecord { stop_request_id: tx.request_id.or(runner.stop_request_id), ..runner };
    if runner.state == RunnerState::Pending {
        end(tx, runner, ended(RunnerState::Terminated, KILLED, true));
    } else if runner.lost.is_some() && force {
        // P15: the record closes; any remaining processes are told to stop when the host returns. The policy must not restart the runner
        // once its host has shown it dead.
        let over = runner.retry.is_some();
        let want = if over { Want::Stop { force: true } } else { runner.want };
        let runner = RunnerRecord { restart_wanted: false, want, ..runner };
        end(tx, runner, ended(RunnerState::Failed, CLOSED_WHILE_LOST, false));
    } else {
        ask_to_stop(tx, runner, force, After::End);
    }
}

/// P18, for a runner on a removed host: if a fence can still cover it, it waits for that as lost and is then placed elsewhere; otherwise
/// it ends here.
pub(crate) fn give_up(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let fence_comes = effective_policy(tx.state(), &runner) == OnDisconnect::Stop
        || (waits_for_reboot(tx.state(), &runner) && runner.is_live());
    if !runner.is_live() {
        tx.put_runner(RunnerRecord { settled: true, ..runner });
    } else if fence_comes {
        lose(tx, runner, Lost::HostRemoved);
    } else {
        let runner = RunnerRecord { restart_wanted: false, ..runner };
        let (state, reason) = (RunnerState::Failed, LOST_WITH_HOST.into());
        end(tx, runner, End { state, exit: None, reason, settled: true });
    }
}

/// Runners in flight when the cluster is finalized for version 6 end under the new rules, so they need the data that those rules use.
pub(crate) fn carry_over(tx: &mut Tx<'_>) {
    let now = tx.now();
    let under_way: Vec<_> = tx.state().runners().filter(|r| r.occupies().is_some()).cloned().collect();
    for runner in under_way {
        let boot =
            earlier_boot(tx.state(), &runner).map(|host_epoch| EarlierBoot { host_epoch, widened_ms: 0 });
        let follows = if runner.is_live() {
            Next::Over
        } else {
            next(&runner, runner.state, runner.exit.as_deref(), now)
        };
        let retry = match (follows, &runner.retry) {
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
