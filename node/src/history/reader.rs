//! Reads what the next transaction writes: the events after a position in the log, and the rows that they touched.

use stratavore_model::{EventId, RecordedEvent};
use stratavore_raft::{EventError, Handle};

use crate::history::error::HistoryError;
use crate::history::row_hmac::RowHmac;
use crate::history::rows::Batch;

/// Events of one transaction: above it a transaction gains nothing and takes longer.
const BATCH: usize = 1_000;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) raft: Handle,
    /// Later events have a message; none without a broker.
    pub(crate) messages_after: Option<EventId>,
    pub(crate) seal: RowHmac,
}

impl Reader {
    /// The next events with their rows, read concurrently with whatever this task waits for; none when the log has no more for now.
    ///
    /// # Errors
    /// The log begins later, or cannot be read.
    pub(crate) async fn next(&self, after: EventId) -> Result<Option<Batch>, HistoryError> {
        let reader = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let events = reader.page(Some(after))?;
            Ok((!events.is_empty()).then(|| reader.rows(events, false).0))
        });
        reading.await.unwrap_or_else(|error| Err(unreadable(&error)))
    }

    /// Events after `after`, from the oldest kept one for none.
    ///
    /// # Errors
    /// The log begins later, or cannot be read.
    pub(crate) fn page(&self, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
        match self.raft.events_after(after, BATCH) {
            Ok(events) => Ok(events),
            Err(EventError::Trimmed { oldest }) => Err(HistoryError::new(
                format!("the event log begins with {oldest}"),
                "the cursor is read again",
            )),
            Err(error) => Err(unreadable(&error)),
        }
    }

    /// The rows for these events; `with_seed`: also every row of the state, which is not older than the events.
    pub(crate) fn rows(&self, events: Vec<RecordedEvent>, with_seed: bool) -> (Batch, Option<Batch>) {
        let (batch, seed) = self.raft.read_with_index(|state, index| {
            (Batch::of(state, index, &events), with_seed.then(|| Batch::seed(state, index)))
        });
        (batch.with(events, &self.seal, self.messages_after), seed)
    }
}

pub(crate) fn unreadable(error: &dyn std::error::Error) -> HistoryError {
    HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
}
