//! Decides which tool calls a task may begin (rule S16 in docs/internals/protocol.md). The adapter's `gate` enforces that.

use stratavore_adapter::gate::{Lengths, Permit};

/// A checkpoint that takes longer holds the task back, once it is more than one step ahead.
const SLOW_CHECKPOINT_MS: u64 = 3000;

/// What one look has found, of a task that asks for permits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GateLook {
    /// The journal has this much of the transcripts in its first `journal_length` bytes.
    pub transcripts: Lengths,
    pub journal_length: u64,
    /// Whether the cluster would start the runner elsewhere if this host stayed silent.
    pub has_deadline: bool,
    /// The ids of the calls that wait. They are read only while the run is ending.
    pub held_calls: Vec<String>,
}

/// How far the store is, and whether the task is about to move.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Storing {
    pub(super) is_drained: bool,
    pub(super) uploaded: u64,
    /// The store or the disk has refused the journal. The cluster is told, and keeps the session on this host (rule S12).
    pub(super) is_refused: bool,
    pub(super) unsaved_steps: u64,
    /// Large files are changing, so no step may be unsaved when the next one begins.
    pub(super) awaits_small_changes: bool,
    /// For how long a checkpoint of steps has been under way.
    pub(super) checkpoint_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct StepGate {
    /// An earlier look that the store does not cover yet. It never covers the newest one of a program that keeps writing.
    awaited: Option<GateLook>,
    stored: Option<Lengths>,
    published: Option<Permit>,
}

impl StepGate {
    /// The permit to publish, if that has changed. Until the store has answered, the one of an earlier host agent stays.
    pub(super) fn next_permit(&mut self, look: &GateLook, storing: Storing) -> Option<Permit> {
        if let Some(covered) = self.awaited.take_if(|awaited| awaited.journal_length <= storing.uploaded) {
            self.stored = Some(covered.transcripts);
        }
        if look.journal_length <= storing.uploaded {
            self.stored = Some(look.transcripts.clone());
        } else if self.awaited.is_none() {
            self.awaited = Some(look.clone());
        }
        let is_slow = storing.checkpoint_ms.is_some_and(|ms| ms > SLOW_CHECKPOINT_MS);
        let are_files_behind = (is_slow && storing.unsaved_steps > 1)
            || (storing.awaits_small_changes && storing.unsaved_steps > 0);
        let permit = if storing.is_drained {
            Permit::None
        } else if !look.has_deadline || storing.is_refused {
            Permit::All
        } else if are_files_behind {
            Permit::None
        } else {
            Permit::AfterStored(self.stored.clone()?)
        };
        if self.published.as_ref() == Some(&permit) {
            return None;
        }
        self.published = Some(permit.clone());
        Some(permit)
    }

    /// The last permit could not be written.
    pub(super) fn forget_published(&mut self) {
        self.published = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The journal has ten bytes for each byte of the transcript.
    fn look(length: u64) -> GateLook {
        let transcripts = [("t".to_owned(), length)].into();
        GateLook { transcripts, journal_length: 10 * length, has_deadline: true, held_calls: Vec::new() }
    }

    fn after(length: u64) -> Permit {
        Permit::AfterStored(look(length).transcripts)
    }

    #[test]
    fn s16_a_permit_covers_only_what_the_store_has_acknowledged() {
        let mut gate = StepGate::default();
        for (written, uploaded, expected) in [
            // A new host agent knows nothing yet.
            (1, 0, None),
            (1, 10, Some(after(1))),
            (1, 10, None),
            (2, 10, None),
            (3, 19, None),
            // The program keeps writing.
            (4, 20, Some(after(2))),
            (5, 30, None),
            (5, 40, Some(after(4))),
            (5, 50, Some(after(5))),
        ] {
            let permit = gate.next_permit(&look(written), Storing { uploaded, ..Storing::default() });
            assert_eq!(permit, expected, "{written} {uploaded}");
        }
        gate.forget_published();
        assert_eq!(
            gate.next_permit(&look(5), Storing { uploaded: 50, ..Storing::default() }),
            Some(after(5))
        );
    }

    #[test]
    fn s16_slow_files_hold_a_task_back_and_nothing_holds_one_that_cannot_be_replaced() {
        let stored = Storing { uploaded: 10, ..Storing::default() };
        let files = |unsaved_steps, checkpoint_ms| Storing { unsaved_steps, checkpoint_ms, ..stored };
        for (case, has_deadline, storing, expected) in [
            ("healthy", true, files(1, Some(200)), after(1)),
            ("quick steps", true, files(5, Some(200)), after(1)),
            ("a large tree between two checkpoints", true, files(5, None), after(1)),
            ("one large step", true, files(1, Some(60_000)), after(1)),
            ("a second step behind it", true, files(2, Some(4000)), Permit::None),
            (
                "beside large files",
                true,
                Storing { awaits_small_changes: true, ..files(1, None) },
                Permit::None,
            ),
            (
                "only large files wait",
                true,
                Storing { awaits_small_changes: true, ..files(0, Some(60_000)) },
                after(1),
            ),
            (
                "a runner that keeps running",
                false,
                Storing { uploaded: 0, ..files(9, Some(60_000)) },
                Permit::All,
            ),
            ("a full store", true, Storing { is_refused: true, ..Storing::default() }, Permit::All),
        ] {
            let permit = StepGate::default().next_permit(&GateLook { has_deadline, ..look(1) }, storing);
            assert_eq!(permit, Some(expected), "{case}");
        }
    }
}
