//! What a [`Run`] decides about the program's tool calls.

use stratavore_adapter::gate::Permit;
use stratavore_adapter::mail::Wants;
use stratavore_journal::Stop;
use stratavore_proto::SessionState;

use super::Run;
use crate::sessions::core::step_gate::Storing;
use crate::sessions::core::{Job, Process};

/// A call that has passed the gate just before a drain shows in the journal within this time.
const DRAIN_SETTLE_MS: u64 = 1000;

impl Run {
    pub(super) const fn is_drained(&self) -> bool {
        self.drained_at_ms.is_some()
    }

    /// Whether a message could only wait for the running turn, or for the model's provider.
    pub(super) fn takes_only_interrupts(&self) -> bool {
        self.fetcher.asking.wants == Wants::Urgent
            || (self.fetcher.is_for_corrections() && self.look.state == SessionState::Throttled)
    }

    /// Whether a drain would gain nothing by waiting longer.
    #[must_use]
    pub fn is_between_calls(&self, now_ms: u64) -> bool {
        if self.look.process != Process::Running
            || matches!(self.look.state, SessionState::Waiting | SessionState::Idle | SessionState::Failed)
        {
            return true;
        }
        // A held call is in the transcript too, and the others of its response wait behind it.
        let is_held = self.look.gate.as_ref().is_some_and(|gate| !gate.held_calls.is_empty());
        let has_settled = self.drained_at_ms.is_some_and(|at_ms| now_ms >= at_ms + DRAIN_SETTLE_MS);
        has_settled && (is_held || !self.journal.has_running_call)
    }

    pub(super) fn next_permit(&mut self, now_ms: u64) -> Option<Permit> {
        let is_storing_steps = self.settings.checkpoints_steps && self.is_under_way(Job::Checkpoint);
        let storing = Storing {
            is_drained: self.is_drained(),
            journal_length: self.journal.length,
            uploaded: self.uploaded,
            is_refused: !self.upload_problem.is_empty() || !self.disk_problem.is_empty(),
            unsaved_steps: self.journal.finished_steps.saturating_sub(self.journal.saved_steps),
            awaits_small_changes: self.awaits_small_changes(),
            checkpoint_ms: is_storing_steps.then(|| now_ms.saturating_sub(self.attempted.0)),
        };
        self.gate.next_permit(self.look.gate.as_ref()?, storing)
    }

    /// The record of what has ended the program.
    #[must_use]
    pub fn describe_stop(&self) -> Stop {
        let held_calls =
            self.look.gate.iter().flat_map(|gate| &gate.held_calls).map(|call| call.id.clone()).collect();
        let reason = match &self.look.process {
            Process::Ended(Some(exit)) if self.is_drained() && exit.reason == "restarted" => {
                Stop::DRAIN.into()
            }
            Process::Ended(Some(exit)) => exit.reason.clone(),
            _ => String::new(),
        };
        // On a full disk the driver cannot say which messages have had their turn.
        let unread = if self.has_had_disk_problem { Vec::new() } else { self.fetcher.unread(&self.journal) };
        Stop { reason, held_calls, unread, ..Stop::default() }
    }
}
