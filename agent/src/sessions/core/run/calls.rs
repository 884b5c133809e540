//! What a [`Run`] decides about the program's tool calls.

use stratavore_adapter::gate::Permit;
use stratavore_journal::Stop;

use super::Run;
use crate::sessions::core::step_gate::Storing;
use crate::sessions::core::{Job, Process};

impl Run {
    pub(super) fn next_permit(&mut self, now_ms: u64) -> Option<Permit> {
        let is_storing_steps = self.settings.checkpoints_steps && self.is_under_way(Job::Checkpoint);
        let storing = Storing {
            uploaded: self.uploaded,
            is_refused: !self.upload_problem.is_empty() || !self.disk_problem.is_empty(),
            unsaved_steps: self.journal.finished_steps.saturating_sub(self.journal.saved_steps),
            checkpoint_ms: is_storing_steps.then(|| now_ms.saturating_sub(self.attempted.0)),
        };
        self.gate.next_permit(self.look.gate.as_ref()?, storing)
    }

    /// The record of what has ended the program.
    #[must_use]
    pub fn describe_stop(&self) -> Stop {
        let held_calls = self.look.gate.as_ref().map(|gate| gate.held_calls.clone()).unwrap_or_default();
        let reason = match &self.look.process {
            Process::Ended(Some(exit)) => exit.reason.clone(),
            _ => String::new(),
        };
        Stop { reason, held_calls }
    }
}
