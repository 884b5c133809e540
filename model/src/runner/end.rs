//! Decides whether a runner starts again after it has ended. The decision is the table below. It depends only on the cause (rows)
//! and on what the user requested (columns), not on how the cluster learned of the end.
//!
//! The first two columns are the values of `--on-disconnect`, for a runner without `--restart`. The next two columns are values
//! of `--restart`, which only a `stop` runner can have. The last two apply once a user has run `stratavore kill` or
//! `stratavore restart`.
//!
//! ```text
//!                                            --on-disconnect       --restart
//! what ended the runner                      keep       stop       on-failure  always     after `kill`  after `restart`
//! its program succeeded                      stays      stays      stays       policy     stays         at once
//! its program failed or crashed              stays      stays      policy      policy     stays         at once
//! a person stopped all runners on its host   stays      stays      stays       stays      stays         at once
//! its host could not start it                stays      elsewhere  elsewhere   elsewhere  stays         at once
//! its host failed or was given up on         stays (*)  elsewhere  elsewhere   elsewhere  stays         at once
//! its deadline passed (**)                   elsewhere  elsewhere  elsewhere   elsewhere  stays         at once
//! a drain of its host, a move, or parking    -          at once    at once     at once    stays         at once
//! a session ran out of memory                elsewhere  elsewhere  elsewhere   elsewhere  stays         at once
//! ```
//!
//! - `stays`: the runner stays ended.
//! - `policy`: it restarts after the back-off of `--restart`, unless it has reached the limit on restarts.
//! - `elsewhere`: it restarts on any host that fits, as often as needed, with a back-off that grows to five minutes. After a
//!   host failure or a deadline the first restart is immediate, and the back-off grows to 8 s only.
//! - `at once`: it restarts without a back-off.
//! - `-`: a drain does not stop a `keep` runner.
//! - (*): a runner that was never reported running has no work to lose, and is queued again (rule P10 in docs/internals/protocol.md).
//! - (**): a `keep` runner has a deadline only until its host hears that its start is recorded.
//!
//! A person stops all runners on a host with `stratavore down` or `stratavore-agent stop --runners`.
//!
//! A runner restarts only when it is proven that no process of its old epoch is left (rule P8). Until then the restart waits,
//! and the runner's record says that a restart is wanted.

use crate::migration::OldRule;
use crate::runner::lifecycle::{EpochEnd, HOST_REBOOTED};
use crate::runner::restart::{RESTARTS_MAX, Retry, STABLE_MS, backoff_ms, format_restart_count};
use crate::runner::{Exit, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want};
use crate::session::parking;
use crate::state::State;
use crate::time::Millis;

/// How many extra times the back-off is doubled when a session has run out of memory. The first delay is then 8 s. That gives the
/// host time to report that it is short of memory, so that it is not chosen again.
const MEMORY_BACKOFF_STEPS: u32 = 3;

/// How often the back-off after host failures is doubled at most. The runner is not their cause, so a longer wait would only
/// keep it from working after the hosts have recovered.
const HOST_FAILURE_BACKOFF_STEPS_MAX: u32 = 3;

/// What ended an epoch: a row of the table. "It" is the runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Its program exited successfully.
    Success,
    /// Its program exited with a non-zero code, or was killed by a signal. This includes a kill for lack of memory, unless
    /// [`Self::Memory`] applies.
    Failure,
    /// A person stopped it, for example by stopping all runners on its host. `stratavore kill` can have this cause too, but then
    /// the column [`Requested::Kill`] decides, whatever the cause.
    Person,
    /// Its host could not start it. Another host might have what was missing: the program, the directory, or room for a process.
    StartFailed,
    /// Its host failed, or the cluster gave up on the host. The host was fenced, rebooted, shut down or was removed, or the
    /// process that supervises the runner died.
    HostFailure,
    /// Its host stopped it at its deadline, for lack of contact with the cluster.
    Deadline,
    /// The cluster stopped it in order to start it again: for a restart, a move, parking, or the drain of its host.
    StoppedToRestart,
    /// Its host or the kernel ended it for lack of memory, and it is a session that can resume.
    Memory,
}

/// What the user requested: a column of the table. "It" is the runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requested {
    /// It is meant to run, with these policies.
    Run {
        on_disconnect: OnDisconnect,
        restart: RestartPolicy,
        /// Whether its host ever reported it running (rule P10).
        was_reported_running: bool,
    },
    /// A user has asked to stop it.
    Kill,
    /// A user has asked to restart it.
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
        Requested::Run { on_disconnect, restart, was_reported_running: ran } => (on_disconnect, restart, ran),
    };
    match (cause, on_disconnect, restart) {
        (Cause::Success, _, RestartPolicy::Always) => Policy,
        (Cause::Failure, _, RestartPolicy::OnFailure | RestartPolicy::Always) => Policy,
        (Cause::Success | Cause::Failure | Cause::Person, ..) => Stays,
        (Cause::StartFailed | Cause::HostFailure, OnDisconnect::Stop, _) => Elsewhere,
        (Cause::HostFailure, OnDisconnect::Keep, _) if !ran => Elsewhere,
        (Cause::StartFailed | Cause::HostFailure, OnDisconnect::Keep, _) => Stays,
        (Cause::StoppedToRestart, ..) => AtOnce,
        (Cause::Deadline | Cause::Memory, ..) => Elsewhere,
    }
}

impl Cause {
    /// Derives the cause from the reported end.
    pub(crate) fn from_end(state: &State, runner: &RunnerRecord, end: &EpochEnd) -> Self {
        let exit = end.exit.as_ref();
        let exit_reason = exit.map(|exit| exit.reason.as_str()).filter(|reason| !reason.is_empty());
        // A reason is one word, optionally followed by a colon and details.
        let reason_word = exit_reason.unwrap_or(&end.reason).split(':').next().unwrap_or_default();
        match reason_word {
            _ if parking::is_parked_for_memory(runner, end) => Self::Memory,
            _ if is_task_ended_by_host(state, runner, end) => Self::HostFailure,
            "" if exit.is_none() && runner.run_details.is_moving => Self::StoppedToRestart,
            "" | "exited" => match exit.and_then(|exit| exit.code) {
                Some(0) => Self::Success,
                None if end.state == RunnerState::Terminated => Self::Success,
                _ => Self::Failure,
            },
            "signaled" | "oom" => Self::Failure,
            "start_failed" | "workdir_missing" | "program_missing" => Self::StartFailed,
            // The host reports that it was asked to stop the runner for a restart or for parking. The report is trusted even if
            // the runner's record has no such request, because a restore from a backup might have lost the request (rule P30).
            "restarted" | parking::PARKED => Self::StoppedToRestart,
            "lease_expired" if !state.has_old_rule(OldRule::FirstBackOff) => Self::Deadline,
            "lease_expired" | "shim_lost" | "unkillable" | "host_shutdown" | "host_rebooted"
            | "host_fenced" | "host_removed" | "lost_with_host" | "declared_dead" => Self::HostFailure,
            // This covers "killed", "host_stopped", "stopped", "closed_while_lost", and any reason that a later release adds. The
            // cause `Person` is the safe choice: if a person might have wanted to end the runner, it must not restart by itself.
            _ => Self::Person,
        }
    }
}

/// Whether a coding agent's task was ended by a full disk, or by a TERM that nobody in the cluster asked for. A shutdown sends that
/// to all processes, and can reach the task before its shim. The count is limited, because a task can also cause both itself.
fn is_task_ended_by_host(state: &State, runner: &RunnerRecord, end: &EpochEnd) -> bool {
    const TERM: i32 = 15;
    let is_by_host = |exit: &Exit| match exit.reason.as_str() {
        "signaled" => exit.signal == Some(TERM),
        "exited" => exit.code == Some(128 + TERM),
        "disk_full" => true,
        _ => false,
    };
    runner.spec.outlasts_host_faults(state)
        && end.exit.as_ref().is_some_and(is_by_host)
        && runner.earlier.iter().filter(|start| is_by_host(&start.exit)).count() < RESTARTS_MAX as usize
}

impl Requested {
    /// Reads the request from the runner's record as it was before the end. A move to another host does not count as a request to
    /// stop or restart.
    pub(crate) fn from_runner(runner: &RunnerRecord) -> Self {
        // A restart is recorded as a request to stop, with `restart_wanted` set.
        match (runner.want, runner.restart_wanted) {
            (Want::Stop { .. }, false) => Self::Kill,
            (Want::Stop { .. }, true) if !runner.run_details.is_moving => Self::Restart,
            _ => Self::Run {
                on_disconnect: runner.spec.on_disconnect,
                restart: runner.spec.restart,
                was_reported_running: runner.state != RunnerState::Starting,
            },
        }
    }
}

/// The decision, with the data that the next start needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EndDecision {
    StaysEnded,
    /// The runner stays ended, because its program failed too often in a row.
    GaveUp,
    Restarts {
        /// The runner's restart counters, and the earliest time of its next start.
        retry: Retry,
        /// The reason that the restart event shows.
        why: String,
    },
}

/// Decides what happens to the runner after `end`. `runner` is its record before the end is recorded.
pub(crate) fn decide(state: &State, runner: &RunnerRecord, end: &EpochEnd) -> EndDecision {
    let now = state.now();
    let retry = runner.retry.clone().unwrap_or_default();
    // `retry` has two counts of consecutive restarts. `attempts` counts `Action::Policy`, and `involuntary_restarts` counts
    // `Action::Elsewhere`. An epoch that lasted long enough is stable, and resets both. `placed_at` is when the runner was
    // assigned to its host. If that time is in the future, the clock has been set back, and the epoch counts as stable too
    // (rule P4).
    let is_stable = retry.placed_at > now || now.since(retry.placed_at) >= STABLE_MS;
    let counters = if is_stable { Retry { attempts: 0, involuntary_restarts: 0, ..retry } } else { retry };
    let cause = Cause::from_end(state, runner, end);
    // `runner.spec.on_disconnect` is the requested policy, and `runner.on_disconnect` is the one in force. They differ on a host
    // that cannot reliably kill its runners when it loses contact with the leader. There, `stop` becomes `keep` (rule P11).
    //
    // The cluster detects a reboot by a new boot id. But a clone of the machine also reports a new boot id, under the same host
    // id. If `keep` is in force, the runner might then still run on the original machine. The first arm below is therefore an
    // exception to the table: if a runner requested `stop` but got `keep`, only a person may restart it after a reboot.
    // One that was never reported is queued again, as on any other host.
    let is_unreported =
        !state.has_old_rule(OldRule::TrustedBootsOfSilentHosts) && runner.state == RunnerState::Starting;
    let might_still_run =
        end.reason == HOST_REBOOTED && runner.on_disconnect == OnDisconnect::Keep && !is_unreported;
    match action_for(cause, Requested::from_runner(runner)) {
        Action::Elsewhere if might_still_run && runner.spec.on_disconnect == OnDisconnect::Stop => {
            EndDecision::StaysEnded
        }
        // The cluster knows this runner only from a host's report, and so does not know which program to start.
        Action::Elsewhere if runner.is_command_unknown() => EndDecision::StaysEnded,
        Action::Stays => EndDecision::StaysEnded,
        Action::AtOnce => EndDecision::Restarts { retry: counters, why: end.reason.clone() },
        Action::Elsewhere => {
            // `None` means no delay. After a failed start, even the first restart is delayed. Otherwise a host that fails every
            // start would be given one runner after another, because it stays empty and runners go to the host with the most
            // free room.
            let backoff_steps = match cause {
                Cause::StartFailed => Some(counters.involuntary_restarts),
                Cause::Memory => Some(counters.involuntary_restarts.saturating_add(MEMORY_BACKOFF_STEPS)),
                _ if state.has_old_rule(OldRule::FirstBackOff) => {
                    counters.involuntary_restarts.checked_sub(1)
                }
                _ => counters
                    .involuntary_restarts
                    .checked_sub(1)
                    .map(|steps| steps.min(HOST_FAILURE_BACKOFF_STEPS_MAX)),
            };
            let shut_down = runner.host.filter(|_| end.reason == "host_shutdown");
            let least_ms =
                shut_down.and_then(|host| crate::pool::shutdown_delay_ms(state, host)).unwrap_or(0);
            let delay_ms = backoff_steps.map_or(0, backoff_ms).max(least_ms);
            let why = match delay_ms {
                0 => end.reason.clone(),
                _ => format!("{}; again in {} s", end.reason, delay_ms / 1000),
            };
            let involuntary_restarts = counters.involuntary_restarts.saturating_add(1);
            EndDecision::Restarts {
                retry: Retry { involuntary_restarts, ..counters }.with_delay(now, delay_ms),
                why,
            }
        }
        Action::Policy => apply_restart_policy(runner, end, counters, now),
    }
}

/// Applies the runner's `--restart` policy. `counters` does not include this end yet.
fn apply_restart_policy(runner: &RunnerRecord, end: &EpochEnd, counters: Retry, now: Millis) -> EndDecision {
    let policy = runner.spec.restart;
    if policy == RestartPolicy::OnFailure && counters.attempts >= RESTARTS_MAX {
        return EndDecision::GaveUp;
    }
    let delay_ms = backoff_ms(counters.attempts);
    let attempts = counters.attempts.saturating_add(1);
    let exit_from_reason = || Exit { reason: end.reason.clone(), ..Exit::default() };
    let exit_description = end.exit.clone().unwrap_or_else(exit_from_reason).describe();
    let why = format!(
        "{}: {exit_description}; {} in {} s",
        policy.as_str(),
        format_restart_count(policy, attempts),
        delay_ms / 1000
    );
    EndDecision::Restarts {
        retry: Retry { attempts, involuntary_restarts: 0, ..counters }.with_delay(now, delay_ms),
        why,
    }
}

#[cfg(test)]
mod tests;
