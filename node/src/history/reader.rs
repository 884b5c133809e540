//! Reads the data for the next transaction that copies events to Postgres: a page of the event log, and the
//! current rows of the projects, runners and sessions that those events concern.

use stratavore_model::{EventId, RecordedEvent};
use stratavore_raft::{EventError, Handle};

use crate::history::error::HistoryError;
use crate::history::row_hmac::RowHmac;
use crate::history::rows::Batch;

/// The most events in one transaction. Larger ones are no more efficient.
const BATCH: usize = 1_000;

/// Reads batches from this node's log and state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) raft: Handle,
    /// Events after this one also get a message for RabbitMQ. `None` if no broker is configured.
    pub(crate) messages_after: Option<EventId>,
    /// Signs the rows of events, so that changes to them in Postgres can be detected.
    pub(crate) row_hmac: RowHmac,
}

impl Reader {
    /// Reads the next batch on a blocking thread, so that the caller can write the previous one meanwhile.
    /// Returns `None` if there are no new events.
    ///
    /// # Errors
    /// The log no longer has the events directly after `after`, or cannot be read.
    pub(crate) async fn next(&self, after: EventId) -> Result<Option<Batch>, HistoryError> {
        let reader = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let events = reader.page(Some(after))?;
            let with_seed = false;
            Ok((!events.is_empty()).then(|| reader.rows(events, with_seed).0))
        });
        reading.await.unwrap_or_else(|error| Err(unreadable(&error)))
    }

    /// Reads the events after `after`, or from the oldest kept one if that is `None`.
    ///
    /// # Errors
    /// The log no longer has the events directly after `after`, or cannot be read.
    pub(crate) fn page(&self, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
        match self.raft.events_after(after, BATCH) {
            Ok(events) => Ok(events),
            Err(EventError::Trimmed { oldest }) => Err(HistoryError::new(
                format!("events before {oldest} were deleted from the event log"),
                "the cursor is read again",
            )),
            Err(error) => Err(unreadable(&error)),
        }
    }

    /// Builds the batch for `events`. If `with_seed` is set, it also returns a *seed*: a second batch with the
    /// rows of the whole state, for filling empty tables.
    pub(crate) fn rows(&self, events: Vec<RecordedEvent>, with_seed: bool) -> (Batch, Option<Batch>) {
        let (batch, seed) = self.raft.read_with_index(|state, index| {
            (Batch::of(state, index, &events), with_seed.then(|| Batch::seed(state, index)))
        });
        (batch.with_events(events, &self.row_hmac, self.messages_after), seed)
    }
}

/// The error for an event log that cannot be read.
pub(crate) fn unreadable(error: &dyn std::error::Error) -> HistoryError {
    HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
}
