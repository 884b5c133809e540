//! Collects what applying Raft entries has done: the changed rows and the new events. The Raft state store persists them in one atomic
//! write. A row is one record of the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::event::RecordedEvent;
use crate::id::EventId;
use crate::row::{Row, RowKey, Table};

/// One changed row, with its new content or `None` if it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub table: Table,
    pub key: RowKey,
    pub row: Option<Row>,
}

/// The new content of each changed row; `None` for a deleted row.
pub type Rows = BTreeMap<RowKey, Option<Row>>;

/// All changes since the last [`Changes::take`]. Persisting them together with the last applied log id keeps the database equal to the
/// state in memory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    rows: Rows,
    events: Vec<Arc<RecordedEvent>>,
    trim_events_before: Option<EventId>,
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
        self.rows.is_empty() && self.events.is_empty() && self.trim_events_before.is_none()
    }

    /// The touched rows in key order, each once, with their newest content.
    pub fn rows(&self) -> impl Iterator<Item = Change> + '_ {
        self.rows.iter().map(|(key, row)| Change { table: key.table(), key: key.clone(), row: row.clone() })
    }

    /// As [`Self::rows`], without cloning: key and new content.
    pub fn row_refs(&self) -> impl Iterator<Item = (&RowKey, Option<&Row>)> + '_ {
        self.rows.iter().map(|(key, row)| (key, row.as_ref()))
    }

    /// New events, in order.
    #[must_use]
    pub fn events(&self) -> &[Arc<RecordedEvent>] {
        &self.events
    }

    /// If set, the store must delete all events before this id from the event log, even those that [`Self::events`] returns.
    #[must_use]
    pub const fn trim_events_before(&self) -> Option<EventId> {
        self.trim_events_before
    }

    /// Returns all changes and leaves `self` empty.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Splits into the rows, the events, and the value of [`Self::trim_events_before`].
    #[must_use]
    pub fn into_parts(self) -> (Rows, Vec<Arc<RecordedEvent>>, Option<EventId>) {
        (self.rows, self.events, self.trim_events_before)
    }

    pub(crate) fn record_row(&mut self, key: RowKey, row: Option<Row>) {
        self.rows.insert(key, row);
    }

    pub(crate) fn record_events(&mut self, events: &[Arc<RecordedEvent>]) {
        self.events.extend_from_slice(events);
    }

    pub(crate) fn record_trim(&mut self, before: EventId) {
        // Ids grow, so the newest trim point covers the older ones.
        self.trim_events_before = self.trim_events_before.max(Some(before));
    }
}
