//! Decides what follows when a runner's epoch ends. The decision depends only on what ended it and on what was requested. Reports,
//! fences, reboots, drains, removals and operators' attestations all come here, in any order.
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
//! want of memory, for an agent's session     elsewhere  elsewhere  elsewhere   elsewhere  stays         at once
//! ```
//!
//! `stays`: the runner stays ended. `policy`: restarted after the back-off of `--restart`, which may give up. `elsewhere`: restarted on
//! any host that fits, with a back-off that grows to five minutes and never gives up; a runner that ran restarts immediately the first
//! time in a row. (*) A runner never known to run has nothing to lose and is queued again (P10).
//!
//! Nothing restarts until no process of the old epoch is left (P8). Until that is proven, the row remembers the decision.

use crate::lifecycle::{End, HOST_REBOOTED};
use crate::parking;
use crate::restart::{RESTARTS_MAX, Retry, STABLE_MS, backoff, count_words};
use crate::runner::{Exit, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want};
use crate::time::Millis;

pub(crate) mod before;

/// The back-off after a lack of memory starts at 8 s, by which time the host has reported its memory pressure.
const MEMORY_HEAD_START: u32 = 3;

/// What ended an epoch: a row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Its command exited successfully.
    Success,
    /// Its command ended in any other way: an exit code, a signal, or out of memory.
    Failure,
    /// A person asked for it.
    Person,
    /// Its host could not start it. Another one may have the program, the directory, or room for a process.
    NoStart,
    /// Its machine, or the cluster on its behalf: no contact for its hold, a reboot, a shutdown, a dead shim, a removed host.
    Machine,
    /// It was asked to restart, here or, because its host is being drained, elsewhere.
    Drain,
    /// Its host or the kernel ended it for lack of memory, and it is a session that can resume.
    Memory,
}

/// What was asked for: a column of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    /// It is meant to run, with these policies.
    Run {
        on_disconnect: OnDisconnect,
        restart: RestartPolicy,
        /// P10: it was known to run.
        ran: bool,
    },
    /// It has since been asked to stop.
    Kill,
    /// It has since been asked to restart.
    Restart,
}

/// What follows: a cell of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Follows {
    Stays,
    Policy,
    Elsewhere,
    AtOnce,
}

/// The table.
pub(crate) const fn follows(cause: Cause, asked: Asked) -> Follows {
    use Follows::{AtOnce, Elsewhere, Policy, Stays};
    let (on_disconnect, restart, ran) = match asked {
        Asked::Kill => return Stays,
        Asked::Restart => return AtOnce,
        Asked::Run { on_disconnect, restart, ran } => (on_disconnect, restart, ran),
    };
    match (cause, on_disconnect, restart) {
        (Cause::Success, _, RestartPolicy::Always) => Policy,
        (Cause::Failure, _, RestartPolicy::OnFailure | RestartPolicy::Always) => Policy,
        (Cause::Success | Cause::Failure | Cause::Person, ..) => Stays,
        (Cause::NoStart | Cause::Machine, OnDisconnect::Stop, _) => Elsewhere,
        (Cause::Machine, OnDisconnect::Keep, _) if !ran => Elsewhere,
        (Cause::NoStart | Cause::Machine, OnDisconnect::Keep, _) => Stays,
        (Cause::Drain, ..) => AtOnce,
        (Cause::Memory, ..) => Elsewhere,
    }
}

impl Cause {
    /// Derives the cause from the reported end.
    pub(crate) fn of(runner: &RunnerRecord, end: &End) -> Self {
        let exit = end.exit.as_ref();
        let said = exit.map(|exit| exit.reason.as_str()).filter(|reason| !reason.is_empty());
        let word = said.unwrap_or(&end.reason).split(':').next().unwrap_or_default();
        match word {
            _ if parking::is_for_memory(runner, end) => Self::Memory,
            "" if exit.is_none() && runner.marks.moves => Self::Drain,
            "" | "exited" => match exit.and_then(|exit| exit.code) {
                Some(0) => Self::Success,
                None if end.state == RunnerState::Terminated => Self::Success,
                _ => Self::Failure,
            },
            "signaled" | "oom" => Self::Failure,
            "start_failed" | "workdir_missing" | "program_missing" => Self::NoStart,
            // A request missing from the runner's row was made in history that a recovery has lost (P30).
            "restarted" | parking::PARKED => Self::Drain,
            "lease_expired" | "shim_lost" | "unkillable" | "host_shutdown" | "host_rebooted"
            | "host_fenced" | "host_removed" | "lost_with_host" | "declared_dead" => Self::Machine,
            // killed, host_stopped, stopped, closed_while_lost, and any reason from a later version: a runner that a person may have
            // wanted to end is never restarted.
            _ => Self::Person,
        }
    }
}

impl Asked {
    /// Derived from the runner as it was when it ended. A move is not a request about the runner itself.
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
        retry: Retry,
        /// For the event.
        why: String,
    },
}

/// Decides what follows when `runner`, not yet updated, ends like this at state time `now`.
pub(crate) fn decide(runner: &RunnerRecord, end: &End, now: Millis) -> Next {
    let retry = runner.retry.clone().unwrap_or_default();
    // P4: a placement time in the future means that the clock has since been set back.
    let stable = retry.placed_at > now || now.since(retry.placed_at) >= STABLE_MS;
    let before = if stable { Retry { attempts: 0, setbacks: 0, ..retry } } else { retry };
    let cause = Cause::of(runner, end);
    // P11: the runner was placed under `keep` although `stop` was requested, so its host never ends it on its own. However long the
    // earlier boot is silent, the runner may still run there, and only a person who knows more restarts it.
    let may_live = end.reason == HOST_REBOOTED && runner.on_disconnect == OnDisconnect::Keep;
    match follows(cause, Asked::of(runner)) {
        Follows::Elsewhere if may_live && runner.spec.on_disconnect == OnDisconnect::Stop => Next::Stays,
        Follows::Elsewhere if runner.is_command_unknown() => Next::Stays,
        Follows::Stays => Next::Stays,
        Follows::AtOnce => Next::Again { retry: before, why: end.reason.clone() },
        Follows::Elsewhere => {
            // A host that fails every start would get one runner after another, since it stays the emptiest.
            let waited = match cause {
                Cause::NoStart => Some(before.setbacks),
                Cause::Memory => Some(before.setbacks.saturating_add(MEMORY_HEAD_START)),
                _ => before.setbacks.checked_sub(1),
            };
            let delay_ms = waited.map_or(0, backoff);
            let why = match delay_ms {
                0 => end.reason.clone(),
                _ => format!("{}; again in {} s", end.reason, delay_ms / 1000),
            };
            let setbacks = before.setbacks.saturating_add(1);
            Next::Again { retry: Retry { setbacks, ..before }.after(now, delay_ms), why }
        }
        Follows::Policy => by_policy(runner, end, before, now),
    }
}

fn by_policy(runner: &RunnerRecord, end: &End, before: Retry, now: Millis) -> Next {
    let policy = runner.spec.restart;
    if policy == RestartPolicy::OnFailure && before.attempts >= RESTARTS_MAX {
        return Next::GaveUp;
    }
    let delay_ms = backoff(before.attempts);
    let attempts = before.attempts.saturating_add(1);
    let unsaid = || Exit { reason: end.reason.clone(), ..Exit::default() };
    let how = end.exit.clone().unwrap_or_else(unsaid).words();
    let why =
        format!("{}: {how}; {} in {} s", policy.as_str(), count_words(policy, attempts), delay_ms / 1000);
    Next::Again { retry: Retry { attempts, setbacks: 0, ..before }.after(now, delay_ms), why }
}

#[cfg(test)]
mod tests;
