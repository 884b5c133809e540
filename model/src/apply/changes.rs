//! Collects the effects of applying Raft entries: the changed rows and the new events. The node writes these changes to its
//! database in one atomic write.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::event::RecordedEvent;
use crate::id::EventId;
use crate::state::row::{Row, RowKey, Table};

/// One changed row, with its new content or `None` if it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub table: Table,
    pub key: RowKey,
    pub row: Option<Row>,
}

/// The new content of each changed row; `None` for a deleted row.
pub type Rows = BTreeMap<RowKey, Option<Row>>;

/// All changes since the last [`Changes::take`]. The node persists them together with the id of the last applied Raft entry,
/// which keeps its database equal to the state in memory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    rows: Rows,
    events: Vec<Arc<RecordedEvent>>,
    first_kept_event: Option<EventId>,
}

impl Changes {
    /// An empty set of changes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.events.is_empty() && self.first_kept_event.is_none()
    }

    /// The changed rows in key order, each once, with their newest content.
    pub fn rows(&self) -> impl Iterator<Item = Change> + '_ {
        self.rows.iter().map(|(key, row)| Change { table: key.table(), key: key.clone(), row: row.clone() })
    }

    /// Like [`Self::rows`], but borrows each row's key and new content instead of cloning them.
    pub fn row_refs(&self) -> impl Iterator<Item = (&RowKey, Option<&Row>)> + '_ {
        self.rows.iter().map(|(key, row)| (key, row.as_ref()))
    }

    /// New events, in order.
    #[must_use]
    pub fn events(&self) -> &[Arc<RecordedEvent>] {
        &self.events
    }

    /// The id of the oldest event to keep, or `None` if no events are to be deleted. All earlier events must be deleted from the
    /// event log, even those that are among the new [`Self::events`].
    #[must_use]
    pub const fn first_kept_event(&self) -> Option<EventId> {
        self.first_kept_event
    }

    /// Returns all changes and leaves `self` empty.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Splits into the rows, the events, and the value of [`Self::first_kept_event`].
    #[must_use]
    pub fn into_parts(self) -> (Rows, Vec<Arc<RecordedEvent>>, Option<EventId>) {
        (self.rows, self.events, self.first_kept_event)
    }

    pub(crate) fn record_row(&mut self, key: RowKey, row: Option<Row>) {
        self.rows.insert(key, row);
    }

    pub(crate) fn record_events(&mut self, events: &[Arc<RecordedEvent>]) {
        self.events.extend_from_slice(events);
    }

    /// Records that all events before `first_kept` must be deleted.
    pub(crate) fn record_trim(&mut self, first_kept: EventId) {
        // Keep the highest id: deleting the events before it also deletes those before any lower id.
        self.first_kept_event = self.first_kept_event.max(Some(first_kept));
    }
}
