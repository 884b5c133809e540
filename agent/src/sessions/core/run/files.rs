//! When a [`Run`] takes a checkpoint while its program runs (rule S13 in docs/internals/protocol.md).

use stratavore_checkpoint::LargeFiles;
use stratavore_journal::CheckpointReason;
use stratavore_proto::SessionState;

use super::Run;

/// While the program is idle, only background processes change the tree, so checkpoints are this much rarer.
const IDLE_FACTOR: u64 = 20;

impl Run {
    /// Whether each step waits for the small changes of the last one. Otherwise many could pass while the large files are stored.
    pub(super) fn awaits_small_changes(&self) -> bool {
        self.pace.has_large_changes() && self.files_problem.is_empty()
    }

    pub(super) fn due_checkpoint(&mut self, now_ms: u64) -> Option<(CheckpointReason, LargeFiles)> {
        let (turns, (at_ms, turn)) = (self.journal.summary.turns, self.attempted);
        let has_turn_ended = turns > self.journal.checkpointed_turn;
        let is_idle = matches!(self.undisturbed, SessionState::Idle | SessionState::Failed)
            && self.files_problem.is_empty();
        let period_ms = self.settings.checkpoint_ms * if is_idle { IDLE_FACTOR } else { 1 };
        let has_new_step = self.settings.checkpoints_steps
            && self.journal.finished_steps > self.journal.saved_steps.max(self.attempted_steps);
        let step_period_ms = if self.awaits_small_changes() {
            0
        } else {
            period_ms.min(self.pace.period_ms(!self.files_problem.is_empty()))
        };
        let is_step_due = has_new_step && now_ms >= at_ms + step_period_ms;
        let are_large_files_due = self.pace.are_large_files_due(now_ms);
        if !(is_step_due
            || are_large_files_due
            || (has_turn_ended && turns > turn)
            || now_ms >= at_ms + period_ms)
        {
            return None;
        }
        let large_files = if is_step_due && !are_large_files_due && !has_turn_ended {
            LargeFiles::Defer
        } else {
            LargeFiles::Store
        };
        self.attempted = (now_ms, turns);
        self.attempted_steps = self.journal.finished_steps;
        self.pace.begin(large_files, now_ms);
        Some((if has_turn_ended { CheckpointReason::Turn } else { CheckpointReason::Work }, large_files))
    }
}
