//! The part of the naive reference model for restart policies.

use stratavore_model::{RestartPolicy, RunnerRecord, RunnerState};

use super::ends::Cause;
use super::{Reference, Runner};

/// The delays before the first consecutive restarts, in milliseconds.
pub(super) const WAITS: [u64; 9] = [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000, 256_000];

impl Reference {
    /// Handles a host's report that the runner's command has ended.
    pub(super) fn end_by_itself(&mut self, at: usize, state: RunnerState, now: u64) {
        if self.since_v6 {
            return self.conclude(at, state, Cause::of(state), now);
        }
        let runner = &mut self.runners[at];
        let by_policy = match runner.policy {
            RestartPolicy::Never => false,
            RestartPolicy::OnFailure => state == RunnerState::Failed,
            RestartPolicy::Always => true,
        };
        if runner.again || runner.stop.is_some() || !by_policy {
            return self.end(at, state, true);
        }
        let before = if now - runner.placed_at >= 600_000 { 0 } else { runner.attempts };
        if runner.policy == RestartPolicy::OnFailure && before == 3 {
            return self.end(at, RunnerState::Failed, true);
        }
        runner.attempts = before + 1;
        runner.not_before = now + WAITS.get(before as usize).copied().unwrap_or(300_000);
        runner.again = true;
        self.end(at, state, true);
    }
}

impl Runner {
    pub(super) fn compare_retry(&self, theirs: &RunnerRecord) {
        assert_eq!(theirs.retry.is_some(), self.has_retry, "runner {}", self.id);
        let Some(retry) = &theirs.retry else { return };
        let theirs = (retry.attempts, retry.involuntary_restarts, retry.not_before.0, retry.placed_at.0);
        let mine = (self.attempts, self.involuntary, self.not_before, self.placed_at);
        assert_eq!(theirs, mine, "runner {}", self.id);
    }
}
