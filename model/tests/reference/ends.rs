//! The part of the naive reference model that decides whether and when an ended runner restarts, since cluster version 6.
//! `at` is a runner's index in `runners`.

use stratavore_model::{LeaseBound, LostReason, RestartPolicy, RunnerState};

use super::restarts::WAITS;
use super::{Reference, Reported, ended};

/// What ended an epoch: the command's own success or failure, or the loss of its host (`Machine`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Success,
    Failure,
    Machine,
}

impl Cause {
    pub(super) fn of(state: RunnerState) -> Self {
        if state == RunnerState::Terminated { Self::Success } else { Self::Failure }
    }
}

/// The delay before a restart, in ms; `None` if the runner stays ended.
type Wait = Option<u64>;

impl Reference {
    /// Ends the runner's epoch, and queues the runner again if it is to restart.
    pub(super) fn conclude(&mut self, at: usize, mut state: RunnerState, cause: Cause, now: u64) {
        let (place, wait) = (self.runners[at].host.zip(self.runners[at].epoch), self.wait(at, cause, now));
        if cause == Cause::Failure && wait.is_none() && self.gave_up(at, now) {
            state = RunnerState::Failed;
        }
        let runner = &mut self.runners[at];
        runner.again = wait.is_some();
        runner.not_before = wait.filter(|wait| *wait > 0).map_or(0, |wait| now + wait);
        runner.has_retry |= wait.is_some();
        runner.assumed_lost = place.filter(|_| cause == Cause::Machine && wait.is_some());
        self.end(at, state, true);
    }

    /// Ends a runner that might still be running. It does not restart unless a person asks (rule P11 in docs/internals/protocol.md).
    pub(super) fn end_unsure(&mut self, at: usize) {
        let has_ended = ended(self.runners[at].state);
        let runner = &mut self.runners[at];
        if has_ended {
            (runner.settled, runner.boot) = (true, None);
        } else {
            runner.again = false;
            self.end(at, RunnerState::Failed, true);
        }
    }

    /// Whether a user has asked to restart the runner.
    pub(super) fn is_asked_again(&self, at: usize) -> bool {
        let runner = &self.runners[at];
        runner.stop.is_some() && runner.again && !runner.moves
    }

    /// Whether the runner was placed at least ten minutes ago (or in the future), which resets its restart counters.
    fn stable(&self, at: usize, now: u64) -> bool {
        let placed_at = self.runners[at].placed_at;
        placed_at > now || now - placed_at >= 600_000
    }

    /// Whether the runner has used up the restarts that `OnFailure` allows.
    fn gave_up(&self, at: usize, now: u64) -> bool {
        let runner = &self.runners[at];
        let policy_applies = runner.stop.is_none() && runner.policy == RestartPolicy::OnFailure;
        policy_applies && runner.attempts == 3 && !self.stable(at, now)
    }

    /// Decides whether and when the runner restarts, and updates its restart counters.
    fn wait(&mut self, at: usize, cause: Cause, now: u64) -> Wait {
        let (stable, gave_up) = (self.stable(at, now), self.gave_up(at, now));
        let longest_after_failure = if self.since_v7 { 8000 } else { 300_000 };
        let runner = &mut self.runners[at];
        // A user has killed it.
        if runner.stop.is_some() && !runner.moves && !runner.again {
            return None;
        }
        let by_policy = match (runner.policy, cause) {
            (RestartPolicy::Always, Cause::Success | Cause::Failure) => true,
            (RestartPolicy::OnFailure, Cause::Failure) => !gave_up,
            _ => false,
        };
        // If the runner was asked to stop, this model assumes that the request ended it, unless its host was lost in a drain.
        let asked = runner.stop.is_some() && !(runner.moves && cause == Cause::Machine);
        let elsewhere =
            cause == Cause::Machine && (runner.restartable || runner.state == RunnerState::Starting);
        if stable && (asked || by_policy || elsewhere) {
            (runner.attempts, runner.involuntary) = (0, 0);
        }
        if asked {
            return Some(0);
        }
        let wait = |before: u32| WAITS.get(before as usize).copied().unwrap_or(300_000);
        if elsewhere {
            runner.involuntary += 1;
            return Some(if runner.involuntary == 1 {
                0
            } else {
                wait(runner.involuntary - 2).min(longest_after_failure)
            });
        }
        if !by_policy {
            return None;
        }
        (runner.attempts, runner.involuntary) = (runner.attempts + 1, 0);
        Some(wait(runner.attempts - 1))
    }

    /// Handles a host's late report of the real outcome of an epoch that the cluster had assumed lost. If the runner is still
    /// waiting to restart and the real outcome needs no restart, the restart is cancelled.
    pub(super) fn correct(&mut self, at: usize, seen: Reported, now: u64) {
        let runner = &self.runners[at];
        if runner.state != RunnerState::Pending || runner.involuntary == 0 {
            return;
        }
        let mut trial = self.clone();
        if trial.wait(at, Cause::of(seen.state), now).is_some() {
            return;
        }
        let (host, epoch) = self.runners[at].assumed_lost.unwrap();
        let runner = &mut self.runners[at];
        (runner.state, runner.host, runner.epoch) = (RunnerState::Running, Some(host), Some(epoch));
        runner.rev = seen.rev;
        self.conclude(at, seen.state, Cause::of(seen.state), now);
    }

    /// Updates one runner according to the list of runners that its host sends when it connects. The agent
    /// has seen all start orders up to log index `upto`.
    pub(super) fn reconcile(&mut self, host: usize, at: usize, upto: u64, list: &[Reported]) {
        let runner = &self.runners[at];
        let Some(epoch) = runner.epoch.filter(|_| runner.host == Some(host) && !ended(runner.state)) else {
            return;
        };
        let report = list.iter().rfind(|seen| seen.runner == runner.id && seen.epoch == epoch);
        let not_started = report.is_some_and(|seen| seen.rev == 0 && !ended(seen.state));
        let order_unseen = report.is_none() && epoch > upto;
        let has_deadlines = self.hosts[host].bound == LeaseBound::Bounded && !self.hosts[host].weak;
        let starting =
            runner.state == RunnerState::Starting && !self.since_v8 && !(self.since_v7 && has_deadlines);
        let lost_otherwise = runner.lost.is_some_and(|lost| lost != LostReason::HostUnreachable);
        let killed = runner.stop.is_some() && !runner.again;
        let (boot, host_epoch) = (runner.boot, self.hosts[host].epoch);
        let runner = &mut self.runners[at];
        match (boot, report) {
            (Some(_), _) if starting && (not_started || (order_unseen && !lost_otherwise)) => {
                (runner.boot, runner.lost) = (None, None);
                if order_unseen {
                    runner.epoch = host_epoch;
                }
            }
            (Some(_), _) if killed => self.end(at, RunnerState::Failed, false),
            (Some(_), _) => runner.lost = Some(LostReason::HostRebooted),
            (None, Some(_)) => {}
            (None, None) => {
                let other = runner.lost.filter(|lost| *lost != LostReason::HostUnreachable);
                runner.lost = if order_unseen { other } else { other.or(Some(LostReason::NotListed)) };
            }
        }
    }
}
