//! Spaces out the checkpoints that follow a coding agent's steps, so that reading a large tree takes a limited share of a processor, and
//! storing large files a limited share of the time.

use stratavore_checkpoint::LargeFiles;

/// The time from one checkpoint's start to the next is at least this many times the processor time of reading the files. Likewise for
/// the checkpoints of large files and the time that they last.
const PERIOD_FACTOR: u64 = 6;
const PERIOD_MS_MIN: u64 = 500;

/// A store that refuses checkpoints is not asked after every step.
const RETRY_PERIOD_MS: u64 = 5000;

/// Large files are best stored right after a step's small changes, when the task is furthest from waiting. If it is too early for them
/// then, they wait at least this long for another step.
const NEXT_STEP_WAIT_MS: u64 = 5000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StepPace {
    /// What the last checkpoints of steps took, the newest first.
    durations_ms: [u64; 2],
    /// The checkpoint that is being taken, and since when.
    under_way: Option<(LargeFiles, u64)>,
    large_changes: LargeChanges,
    /// Large files are not stored again before this time.
    pause_ends_ms: u64,
}

/// What the last checkpoint of a step has left for later.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LargeChanges {
    #[default]
    None,
    Waiting {
        due_at_ms: u64,
    },
    Attempted,
    /// One step has left nothing since. That proves little: a slow checkpoint of large files may have read its changes too.
    Fading,
}

impl StepPace {
    pub(super) const fn begin(&mut self, large_files: LargeFiles, now_ms: u64) {
        self.under_way = Some((large_files, now_ms));
    }

    pub(super) const fn record(&mut self, duration_ms: u64) {
        if matches!(self.under_way, Some((LargeFiles::Defer, _))) {
            self.durations_ms = [duration_ms, self.durations_ms[0]];
        }
    }

    pub(super) fn finish(&mut self, has_outdated_files: bool, now_ms: u64) {
        match self.under_way.take() {
            Some((LargeFiles::Defer, _)) if has_outdated_files => {
                let due_at_ms = if now_ms >= self.pause_ends_ms {
                    now_ms
                } else {
                    self.pause_ends_ms.max(now_ms + NEXT_STEP_WAIT_MS)
                };
                self.large_changes = LargeChanges::Waiting { due_at_ms };
            }
            Some((LargeFiles::Defer, _)) if self.large_changes == LargeChanges::Attempted => {
                self.large_changes = LargeChanges::Fading;
            }
            Some((LargeFiles::Defer, _)) => self.large_changes = LargeChanges::None,
            Some((LargeFiles::Store, began_ms))
                if matches!(self.large_changes, LargeChanges::Waiting { .. }) =>
            {
                self.large_changes = LargeChanges::Attempted;
                self.pause_ends_ms = began_ms + now_ms.saturating_sub(began_ms) * PERIOD_FACTOR;
            }
            Some((LargeFiles::Store, _)) | None => {}
        }
    }

    pub(super) fn has_large_changes(self) -> bool {
        self.large_changes != LargeChanges::None
    }

    pub(super) fn are_large_files_due(self, now_ms: u64) -> bool {
        matches!(self.large_changes, LargeChanges::Waiting { due_at_ms } if now_ms >= due_at_ms)
    }

    pub(super) fn period_ms(self, has_failed: bool) -> u64 {
        // One slow checkpoint, such as that of a step with many new files, says little about the next.
        let usual_ms = self.durations_ms[0].min(self.durations_ms[1]);

        usual_ms.saturating_mul(PERIOD_FACTOR).max(if has_failed { RETRY_PERIOD_MS } else { PERIOD_MS_MIN })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_changes_count_as_over_after_two_steps_without_any() {
        use LargeFiles::{Defer, Store};
        let mut pace = StepPace::default();
        for (number, (large_files, has_outdated_files, expected)) in [
            (Defer, false, false),
            (Defer, true, true),
            (Store, false, true),
            (Defer, false, true),
            (Defer, false, false),
        ]
        .into_iter()
        .enumerate()
        {
            pace.begin(large_files, 0);
            pace.finish(has_outdated_files, 0);
            assert_eq!(pace.has_large_changes(), expected, "{number}");
        }
    }
}
