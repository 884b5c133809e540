//! Builds sample events for tests.

use stratavore_model::{Actor, EventId, EventKind, Millis, RecordedEvent};

/// Builds an event whose id makes it the first event of the Raft log entry at `index`.
pub(crate) fn event(index: u64, kind: EventKind) -> RecordedEvent {
    RecordedEvent {
        exit_code: None,
        signal: None,
        // `ordinal` numbers the events of one entry.
        id: EventId { incarnation: 1, index, ordinal: 0 },
        at: Millis(index),
        actor: Actor::System,
        kind,
        project: None,
        runner: None,
        epoch: None,
        host: None,
        host_name: None,
        reason: String::new(),
        audit: None,
        link: None,
    }
}
