//! Read access to what the replicated state records about the event log. The log is divided into *segments* of consecutive
//! events, and the state has one record for each segment. The `raft` crate stores the events themselves.

use super::State;
use crate::event::SegmentRecord;
use crate::event::history::ExportRecord;

/// The size of the event log (rule P26 in docs/internals/protocol.md).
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

    /// How far the event log has been exported to Postgres or RabbitMQ; `None` if no export is configured (rule P26).
    #[must_use]
    pub fn export_progress(&self) -> Option<&ExportRecord> {
        self.history.as_deref()
    }

    /// How much the event log holds.
    #[must_use]
    pub const fn event_totals(&self) -> EventTotals {
        // `index` holds values that are derived from the records.
        self.index.events
    }

    /// The oldest segment, unless it is the one that is being filled.
    pub(crate) fn oldest_full_segment(&self) -> Option<SegmentRecord> {
        let mut segments = self.segments();
        segments.next().copied().filter(|_| segments.next().is_some())
    }

    /// The next segment to trim automatically. If an export is configured, events are kept until they are exported. The last
    /// exported event is kept too, so that an exporter that resumes can verify that no later event is missing.
    pub(crate) fn next_segment_to_trim(&self) -> Option<SegmentRecord> {
        let can_trim = |segment: &SegmentRecord| {
            // `last` is the segment's last event, and `upto` is the last exported event.
            self.export_progress().is_none_or(|progress| segment.last < progress.upto)
        };
        self.oldest_full_segment().filter(can_trim)
    }
}
