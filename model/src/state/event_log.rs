//! What the state knows of the event log. A segment is a run of consecutive events, and the state has one row for each segment. The
//! `raft` crate stores the events themselves.

use super::State;
use crate::event::SegmentRecord;
use crate::history::HistoryRecord;

/// The size of the event log (rule P26 in docs/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventTotals {
    pub count: u64,
    /// The size of the events in their serialised form.
    pub bytes: u64,
}

impl State {
    /// Segments of the event log, oldest first.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = &SegmentRecord> {
        self.segments.values()
    }

    /// How far the event log has been exported to Postgres or RabbitMQ; none when it is not exported (rule P26).
    #[must_use]
    pub fn history(&self) -> Option<&HistoryRecord> {
        self.history.as_deref()
    }

    /// How much the event log holds.
    #[must_use]
    pub const fn event_totals(&self) -> EventTotals {
        self.index.events
    }

    /// The oldest segment, unless it is the one that is being filled.
    pub(crate) fn oldest_full_segment(&self) -> Option<SegmentRecord> {
        let mut segments = self.segments();
        segments.next().copied().filter(|_| segments.next().is_some())
    }

    /// The next segment to trim automatically. Events stay until they are exported, and the last exported one stays too, since it proves
    /// to a resuming exporter that nothing is missing.
    pub(crate) fn next_segment_to_trim(&self) -> Option<SegmentRecord> {
        let is_exported =
            |segment: &SegmentRecord| self.history().is_none_or(|exported| segment.last < exported.upto);
        self.oldest_full_segment().filter(is_exported)
    }
}
