//! Spaces out the checkpoints that follow a coding agent's steps, so that reading a large tree takes a limited share of a processor.

/// The time from one checkpoint's start to the next is at least this many times the processor time of reading the files.
const PERIOD_FACTOR: u64 = 6;
const PERIOD_MS_MIN: u64 = 500;

/// A store that refuses checkpoints is not asked after every step.
const RETRY_PERIOD_MS: u64 = 5000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StepPace {
    /// What the last checkpoints took, the newest first.
    durations_ms: [u64; 2],
}

impl StepPace {
    pub(super) const fn record(&mut self, duration_ms: u64) {
        self.durations_ms = [duration_ms, self.durations_ms[0]];
    }

    pub(super) fn period_ms(self, has_failed: bool) -> u64 {
        // One slow checkpoint, such as that of a step with many new files, says little about the next.
        let usual_ms = self.durations_ms[0].min(self.durations_ms[1]);

        usual_ms.saturating_mul(PERIOD_FACTOR).max(if has_failed { RETRY_PERIOD_MS } else { PERIOD_MS_MIN })
    }
}
