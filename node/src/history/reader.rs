//! Reads the data for the next Postgres transaction that exports events. The data is a page of the event log, together with the
//! current rows of the projects, runners and sessions that those events concern.

use stratavore_model::{EventId, RecordedEvent};
use stratavore_raft::{EventError, Handle};

use crate::history::error::HistoryError;
use crate::history::row_hmac::RowHmac;
use crate::history::rows::Batch;

/// The maximum number of events in one transaction. Larger transactions are no more efficient.
const BATCH_EVENTS_MAX: usize = 1_000;

/// Reads batches from this node's copy of the event log and of the cluster's state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) raft: Handle,
    /// For each event after this id, the batch also contains a message for RabbitMQ. `None` if RabbitMQ is not configured.
    pub(crate) messages_after: Option<EventId>,
    /// Signs the rows of events, so that changes to them in Postgres can be detected.
    pub(crate) row_hmac: RowHmac,
}

impl Reader {
    /// Reads the next batch on a blocking thread, so that the caller can write the previous batch meanwhile.
    /// Returns `None` if there are no new events.
    ///
    /// # Errors
    /// The event log no longer has the events directly after `after`, or cannot be read.
    pub(crate) async fn next_batch(&self, after: EventId) -> Result<Option<Batch>, HistoryError> {
        let reader = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let events = reader.read_page(Some(after))?;
            let with_seed = false;
            Ok((!events.is_empty()).then(|| reader.build_batch(events, with_seed).0))
        });
        reading.await.unwrap_or_else(|error| Err(unreadable_log_error(&error)))
    }

    /// Reads a page of the events that follow `after`. If `after` is `None`, the page begins with the oldest event in the event
    /// log.
    ///
    /// # Errors
    /// The event log no longer has the events directly after `after`, or cannot be read.
    pub(crate) fn read_page(&self, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
        match self.raft.events_after(after, BATCH_EVENTS_MAX) {
            Ok(events) => Ok(events),
            Err(EventError::Trimmed { oldest }) => Err(HistoryError::new(
                format!("events before {oldest} were deleted from the event log"),
                "the export restarts from the position that is recorded in Postgres",
            )),
            Err(error) => Err(unreadable_log_error(&error)),
        }
    }

    /// Builds the batch for `events`. If `with_seed` is set, this also returns a *seed*: a second batch that has rows for the
    /// whole of the cluster's state, for filling empty Postgres tables.
    pub(crate) fn build_batch(&self, events: Vec<RecordedEvent>, with_seed: bool) -> (Batch, Option<Batch>) {
        // The closure receives the state and the index of the last Raft entry that was applied to it.
        let (batch, seed) = self.raft.read_passing_applied_index(|state, index| {
            (
                Batch::for_events(state, index, &events),
                with_seed.then(|| Batch::for_whole_state(state, index)),
            )
        });
        (batch.with_events(events, &self.row_hmac, self.messages_after), seed)
    }
}

/// The error for an event log that cannot be read.
pub(crate) fn unreadable_log_error(error: &dyn std::error::Error) -> HistoryError {
    HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's diagnostic log")
}
