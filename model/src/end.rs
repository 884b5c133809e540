//! Decides whether a runner starts again after an epoch (one start of it) has ended. Every command that ends a runner uses this table.
//! The decision depends only on the cause (rows) and on what the user requested (columns), not on how the cluster learned of the end.
//! The first two columns are the values of `--on-disconnect`: without contact to the leader, a `keep` runner runs on and a `stop` runner
//! stops. The next two are values of `--restart`. Parking means that a session releases its host to resume later, and draining a host
//! means moving its runners off it.
//!
//! ```text
//!                                            --on-disconnect
//! what ended it                              keep       stop       on-failure  always     after `kill`  after `restart`
//! its command, with success                  stays      stays      stays       policy     stays         at once
//! its command: a code, a signal, no memory   stays      stays      policy      policy     stays         at once
//! a person: `down`, `stop --runners`         stays      stays      stays       stays      stays         at once
//! its host could not start it                stays      elsewhere  elsewhere   elsewhere  stays         at once
//! its machine or the cluster                 stays (*)  elsewhere  elsewhere   elsewhere  stays         at once
//! the drain of its host, a move, parking     -          at once    at once     at once    stays         at once
//! lack of memory, for an agent's session     elsewhere  elsewhere  elsewhere   elsewhere  stays         at once
//! ```
//!
//! `stays`: the runner stays ended. `policy`: restarted after the back-off of `--restart`, which may give up. `elsewhere`: restarted on any
//! host that fits, with a back-off that grows to five minutes and never gives up; the first restart after a machine failure is immediate.
//! (*) A runner that was never reported running has no work to lose, and is queued again (rule P10 in docs/protocol.md).
//!
//! Nothing restarts until no process of the old epoch is left (rule P8). Until that is proven, the runner's record stores the decision.

use crate::lifecycle::{End, HOST_REBOOTED};
use crate::parking;
use crate::restart::{RESTARTS_MAX, Retry, STABLE_MS, backoff, format_restart_count};
use crate::runner::{Exit, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want};
use crate::time::Millis;

pub(crate) mod version_5;

/// After a lack of memory the back-off skips this many doublings and starts at 8 s. By then the host has reported that it is short of
/// memory, and is not chosen again.
const MEMORY_BACKOFF_STEPS: u32 = 3;

/// What ended an epoch: a row of the table. "It" is the runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Its command exited successfully.
    Success,
    /// Its command ended in any other way: an exit code, a signal, or out of memory.
    Failure,
    /// A person asked for it.
    Person,
    /// Its host could not start it. Another one may have the program, the directory, or room for a process.
    StartFailed,
    /// The machine failed, or the cluster gave up on it. The host had no contact for too long, rebooted, shut down or was removed, or the
    /// process that supervises the runner died.
    Machine,
    /// The cluster stopped it in order to start it again: for a restart, a move, parking, or the drain of its host.
    Drain,
    /// Its host or the kernel ended it for lack of memory, and it is a session that can resume.
    Memory,
}

/// What was asked for: a column of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requested {
    /// It is meant to run, with these policies.
    Run {
        on_disconnect: OnDisconnect,
        restart: RestartPolicy,
        /// Whether its host ever reported it running (rule P10).
        ran: bool,
    },
    /// It has since been asked to stop.
    Kill,
    /// It has since been asked to restart.
    Restart,
}

/// What happens to the runner: a cell of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Stays,
    Policy,
    Elsewhere,
    AtOnce,
}

/// Looks up a cell of the table in the module comment.
pub(crate) const fn action_for(cause: Cause, requested: Requested) -> Action {
    use Action::{AtOnce, Elsewhere, Policy, Stays};
    let (on_disconnect, restart, ran) = match requested {
        Requested::Kill => return Stays,
        Requested::Restart => return AtOnce,
        Requested::Run { on_disconnect, restart, ran } => (on_disconnect, restart, ran),
    };
    match (cause, on_disconnect, restart) {
        (Cause::Success, _, RestartPolicy::Always) => Policy,
        (Cause::Failure, _, RestartPolicy::OnFailure | RestartPolicy::Always) => Policy,
        (Cause::Success | Cause::Failure | Cause::Person, ..) => Stays,
        (Cause::StartFailed | Cause::Machine, OnDisconnect::Stop, _) => Elsewhere,
        (Cause::Machine, OnDisconnect::Keep, _) if !ran => Elsewhere,
        (Cause::StartFailed | Cause::Machine, OnDisconnect::Keep, _) => Stays,
        (Cause::Drain, ..) => AtOnce,
        (Cause::Memory, ..) => Elsewhere,
    }
}

impl Cause {
    /// Derives the cause from the reported end.
    pub(crate) fn of(runner: &RunnerRecord, end: &End) -> Self {
        let exit = end.exit.as_ref();
        let exit_reason = exit.map(|exit| exit.reason.as_str()).filter(|reason| !reason.is_empty());
        // A reason is one word, optionally followed by a colon and details.
        let word = exit_reason.unwrap_or(&end.reason).split(':').next().unwrap_or_default();
        match word {
            _ if parking::is_for_memory(runner, end) => Self::Memory,
            // `marks.moves` says that the runner was asked to stop in order to continue on another host.
            "" if exit.is_none() && runner.marks.moves => Self::Drain,
            "" | "exited" => match exit.and_then(|exit| exit.code) {
                Some(0) => Self::Success,
                None if end.state == RunnerState::Terminated => Self::Success,
                _ => Self::Failure,
            },
            "signaled" | "oom" => Self::Failure,
            "start_failed" | "workdir_missing" | "program_missing" => Self::StartFailed,
            // The host reports that it was asked to stop the runner for a restart. The runner's row may lack that request, if a restore
            // from a backup has lost it (rule P30).
            "restarted" | parking::PARKED => Self::Drain,
            "lease_expired" | "shim_lost" | "unkillable" | "host_shutdown" | "host_rebooted"
            | "host_fenced" | "host_removed" | "lost_with_host" | "declared_dead" => Self::Machine,
            // This covers killed, host_stopped, stopped, closed_while_lost, and any reason from a later version. A runner that a person may
            // have wanted to end is never restarted.
            _ => Self::Person,
        }
    }
}

impl Requested {
    /// Reads the request from the runner's row as it was before the end. A move to another host does not count as a request to stop or
    /// restart.
    pub(crate) fn of(runner: &RunnerRecord) -> Self {
        match (runner.want, runner.restart_wanted) {
            (Want::Stop { .. }, false) => Self::Kill,
            (Want::Stop { .. }, true) if !runner.marks.moves => Self::Restart,
            _ => Self::Run {
                on_disconnect: runner.spec.on_disconnect,
                restart: runner.spec.restart,
                ran: runner.state != RunnerState::Starting,
            },
        }
    }
}

/// The decision, with the data that the next start needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    Stays,
    /// It stays ended, since its command failed too often in a row.
    GaveUp,
    Again {
        /// The runner's restart counters, and the earliest time of its next start.
        retry: Retry,
        /// The reason that the restart event shows.
        why: String,
    },
}

/// Decides what follows `end` at cluster time `now`. `runner` is the row before the end is recorded.
pub(crate) fn decide(runner: &RunnerRecord, end: &End, now: Millis) -> Next {
    let retry = runner.retry.clone().unwrap_or_default();
    // A start that lasted long enough is stable, and resets the counts of consecutive restarts.
    // A placement time in the future means that the clock has since been set back (rule P4).
    let stable = retry.placed_at > now || now.since(retry.placed_at) >= STABLE_MS;
    let before = if stable { Retry { attempts: 0, involuntary_restarts: 0, ..retry } } else { retry };
    let cause = Cause::of(runner, end);
    // A host that cannot guarantee to kill a runner runs it as `keep`, even if `stop` was requested (rule P11). What looks like a reboot
    // may be a clone of the machine, so such a runner may still run on the original. Only a person may restart it.
    let may_still_run = end.reason == HOST_REBOOTED && runner.on_disconnect == OnDisconnect::Keep;
    match action_for(cause, Requested::of(runner)) {
        Action::Elsewhere if may_still_run && runner.spec.on_disconnect == OnDisconnect::Stop => Next::Stays,
        Action::Elsewhere if runner.is_command_unknown() => Next::Stays,
        Action::Stays => Next::Stays,
        Action::AtOnce => Next::Again { retry: before, why: end.reason.clone() },
        Action::Elsewhere => {
            // Back off even after the first failed start. A host that fails every start stays the emptiest, so it would otherwise be given
            // one runner after another.
            let backoff_steps = match cause {
                Cause::StartFailed => Some(before.involuntary_restarts),
                Cause::Memory => Some(before.involuntary_restarts.saturating_add(MEMORY_BACKOFF_STEPS)),
                _ => before.involuntary_restarts.checked_sub(1),
            };
            let delay_ms = backoff_steps.map_or(0, backoff);
            let why = match delay_ms {
                0 => end.reason.clone(),
                _ => format!("{}; again in {} s", end.reason, delay_ms / 1000),
            };
            let involuntary_restarts = before.involuntary_restarts.saturating_add(1);
            Next::Again { retry: Retry { involuntary_restarts, ..before }.after(now, delay_ms), why }
        }
        Action::Policy => by_policy(runner, end, before, now),
    }
}

/// Applies the runner's `--restart` policy. `before` holds the restart counters without this end.
fn by_policy(runner: &RunnerRecord, end: &End, before: Retry, now: Millis) -> Next {
    let policy = runner.spec.restart;
    if policy == RestartPolicy::OnFailure && before.attempts >= RESTARTS_MAX {
        return Next::GaveUp;
    }
    let delay_ms = backoff(before.attempts);
    let attempts = before.attempts.saturating_add(1);
    let exit_from_reason = || Exit { reason: end.reason.clone(), ..Exit::default() };
    let how = end.exit.clone().unwrap_or_else(exit_from_reason).describe();
    let why = format!(
        "{}: {how}; {} in {} s",
        policy.as_str(),
        format_restart_count(policy, attempts),
        delay_ms / 1000
    );
    Next::Again { retry: Retry { attempts, involuntary_restarts: 0, ..before }.after(now, delay_ms), why }
}

#[cfg(test)]
mod tests;
