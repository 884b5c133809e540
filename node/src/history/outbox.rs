//! The *outbox*: the messages that RabbitMQ has not confirmed yet, one for each event. The *relay* is the task that
//! reads and publishes them (rule P28 in docs/protocol.md). With Postgres, the outbox is a table that is written together
//! with the events. Without Postgres, it is the part of the cluster's event log after a *cursor* in the replicated state.
//!
//! Messages with the same *key* are delivered in order, so the relay has a queue for each key ([`KeyQueues`]). The cursor
//! has the id `upto`, up to which messages are delivered. The exceptions are the keys in its list `held`, whose messages
//! the broker refused. Each of those is undelivered from its id `first` on.

use stratavore_model::{EventId, RecordedEvent, RelayCursor, RunnerId};
use stratavore_raft::{EVENTS_READ_MAX, EventError, Handle};

use crate::config::database::Postgresql;
use crate::history::History;
use crate::history::database::{self, Database};
use crate::history::error::HistoryError;
use crate::history::key_queues::{Depth, Failed, KeyQueues, Message, REFILL_ROWS};
use crate::history::outbox_table::{self, FinishedMessage};

/// The most messages in one read.
const PAGE: usize = 1_000;

/// Messages in the order of their ids.
pub(crate) struct Page {
    pub(crate) messages: Vec<Message>,
    /// The last id that was read, or `None` if there was nothing.
    pub(crate) upto: Option<EventId>,
    /// Whether the page was full, so that more messages may follow.
    pub(crate) more: bool,
}

/// The outbox table or the event log.
pub(crate) enum Outbox {
    Postgres { connection: Box<Database>, settings: Postgresql },
    Log { raft: Handle, cursor: RelayCursor },
}

impl Outbox {
    /// Connects to the outbox table.
    ///
    /// # Errors
    /// What is wrong with the settings or the server.
    pub(crate) async fn in_postgres(settings: &Postgresql) -> Result<Self, HistoryError> {
        // Commits need not be durable. Losing a delivery mark only repeats a message, which is allowed.
        let connection = Box::new(Database::connect(settings).await?.without_sync());
        Ok(Self::Postgres { connection, settings: settings.clone() })
    }

    /// The key queues that the relay starts with.
    pub(crate) fn key_queues(&self) -> KeyQueues {
        match self {
            Self::Postgres { .. } => KeyQueues::default(),
            Self::Log { cursor, .. } => KeyQueues::resuming_from(cursor),
        }
    }

    /// The next undelivered messages after `after`, or from the start if that is `None`.
    ///
    /// # Errors
    /// The outbox cannot be read.
    pub(crate) async fn page(&mut self, after: Option<EventId>) -> Result<Page, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                let messages = explain_errors(settings, outbox_table::page(connection, after, PAGE)).await?;
                let (upto, more) = (messages.last().map(|last| last.id), messages.len() == PAGE);
                Ok(Page { messages, upto, more })
            }
            Self::Log { raft, cursor } => {
                let events = read_log(raft, Some(after.unwrap_or_else(|| resume_position(cursor))))?;
                let (upto, more) = (events.last().map(|last| last.id), events.len() == PAGE);
                let messages =
                    events.iter().map(Message::of).filter(|message| is_undelivered(cursor, message));
                Ok(Page { messages: messages.collect(), upto, more })
            }
        }
    }

    /// The oldest undelivered messages of one key up to `upto`, at most [`REFILL_ROWS`]. `last_delivered` is
    /// the key's last delivered message.
    ///
    /// # Errors
    /// The outbox cannot be read.
    pub(crate) async fn of_key(
        &mut self,
        key: &str,
        last_delivered: EventId,
        upto: EventId,
    ) -> Result<Vec<Message>, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                explain_errors(settings, outbox_table::of_key(connection, key, upto)).await
            }
            Self::Log { raft, .. } => of_key_in_log(raft, key, last_delivered, upto).await,
        }
    }

    /// Records the outcomes of messages in the table. Does nothing for the event log, where the cursor
    /// records them.
    ///
    /// # Errors
    /// The outbox cannot be written: the messages are sent again.
    pub(crate) async fn mark(
        &mut self,
        confirmed: &[FinishedMessage],
        failed: &[Failed],
    ) -> Result<(), HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(()) };
        if !confirmed.is_empty() {
            explain_errors(settings, connection.rows(outbox_table::mark_delivered(confirmed))).await?;
        }
        if !failed.is_empty() {
            explain_errors(settings, connection.rows(outbox_table::mark_failed(failed))).await?;
        }
        Ok(())
    }

    /// Counts the undelivered messages. For the event log it counts only those that the relay has read.
    ///
    /// # Errors
    /// The outbox cannot be queried.
    pub(crate) async fn depth(&mut self, key_queues: &KeyQueues) -> Result<Depth, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                explain_errors(settings, outbox_table::depth(connection)).await
            }
            Self::Log { .. } => Ok(key_queues.depth(crate::convert::id::now().0)),
        }
    }

    /// Whether the table has an undelivered row that the relay has already passed, which happens if an
    /// operator resets a row to undelivered. The relay has read all rows up to `read_upto`.
    pub(crate) async fn has_skipped_rows(
        &mut self,
        read_upto: Option<EventId>,
        key_queues: &KeyQueues,
    ) -> Result<bool, HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(false) };
        let oldest = explain_errors(settings, outbox_table::page(connection, None, 1)).await?.pop();
        Ok(oldest.is_some_and(|oldest| Some(oldest.id) <= read_upto && !key_queues.has(&oldest.order_key)))
    }

    /// Deletes some messages that were delivered long ago; returns whether there may be more.
    ///
    /// # Errors
    /// The outbox cannot be written.
    pub(crate) async fn prune(&mut self) -> Result<bool, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                explain_errors(settings, outbox_table::prune(connection)).await
            }
            Self::Log { .. } => Ok(false),
        }
    }
}

/// Awaits a database call, and turns the driver's error into advice for the operator.
async fn explain_errors<T>(
    settings: &Postgresql,
    call: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, HistoryError> {
    call.await.map_err(|error| database::explain(&error, settings))
}

impl History {
    /// The broker's progress according to the replicated state, used when there is no outbox table.
    pub(crate) fn relay_cursor(&self, raft: &Handle) -> RelayCursor {
        let stored = raft.read(|state| state.history().map(|row| row.relay.clone().unwrap_or_default()));
        stored.unwrap_or_else(|| RelayCursor { upto: self.messaging_start(raft), held: Vec::new() })
    }

    /// The event after which publishing starts when a broker is first configured: the last one from before
    /// this node started. A cluster that had no project at that time counts as new, and all its events are
    /// published.
    pub(crate) fn messaging_start(&self, raft: &Handle) -> EventId {
        let node_start = self.settings.started;
        // A segment is a run of consecutive events. Search backwards from the end of the one in which this node started.
        let search_from = raft.read(|state| {
            state.projects().find(|project| project.created_at < node_start)?;
            let segment = state.segments().find(|segment| segment.newest >= node_start);
            segment.or_else(|| state.segments().next_back()).map(|segment| segment.last)
        });
        let Some(mut upto) = search_from else { return EventId::default() };
        while let Ok(events) = raft.events_upto(upto, PAGE)
            && let Some(oldest) = events.last()
        {
            if let Some(event) = events.iter().find(|event| event.at < node_start) {
                return event.id;
            }
            upto = oldest.id.previous();
        }
        EventId::default()
    }
}

/// The id after which a relay that resumes from `cursor` must start reading.
pub(crate) fn resume_position(cursor: &RelayCursor) -> EventId {
    let held = cursor.held.iter().map(|held| held.first.previous());
    held.fold(cursor.upto, EventId::min)
}

fn is_undelivered(cursor: &RelayCursor, message: &Message) -> bool {
    let is_held = |held: &stratavore_model::Held| held.key == message.order_key && held.first <= message.id;
    message.id > cursor.upto || cursor.held.iter().any(is_held)
}

/// Reads a page of events after `after`. If the log no longer has them, an operator has discarded them, and the
/// page starts at the oldest kept event.
fn read_log(raft: &Handle, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
    let events = match raft.events_after(after, PAGE) {
        Err(EventError::Trimmed { .. }) => raft.events_after(None, PAGE),
        result => result,
    };
    events.map_err(|error| {
        HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
    })
}

/// [`Outbox::of_key`] for the event log.
async fn of_key_in_log(
    raft: &Handle,
    key: &str,
    last_delivered: EventId,
    upto: EventId,
) -> Result<Vec<Message>, HistoryError> {
    let is_missing =
        |message: &Message| message.order_key == key && message.id > last_delivered && message.id <= upto;
    if let Some(found) = of_runner(raft, key, last_delivered) {
        return Ok(found.into_iter().filter(is_missing).take(REFILL_ROWS).collect());
    }
    let (mut found, mut at) = (Vec::new(), last_delivered);
    while found.len() < REFILL_ROWS && at < upto {
        let events = read_log(raft, Some(at))?;
        let Some(last) = events.last() else { break };
        at = last.id;
        found.extend(events.iter().map(Message::of).filter(is_missing));
        // The log may be long, and reading it never yields on its own.
        tokio::task::yield_now().await;
    }
    found.truncate(REFILL_ROWS);
    Ok(found)
}

/// Reads a runner's messages through the index of events by runner. Returns `None` if `key` is not a
/// runner's, or the index does not reach back to `last_delivered`.
fn of_runner(raft: &Handle, key: &str, last_delivered: EventId) -> Option<Vec<Message>> {
    let runner: RunnerId = key.strip_prefix("runner/")?.parse().ok()?;
    let newest_first = raft.runner_events(runner, EVENTS_READ_MAX).ok()?;
    let is_complete = newest_first.len() < EVENTS_READ_MAX
        || newest_first.last().is_some_and(|oldest| oldest.id <= last_delivered);
    is_complete.then(|| newest_first.iter().rev().map(Message::of).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::event;
    use stratavore_model::{EventKind, Held};

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    #[test]
    fn p28_a_relay_resumes_after_the_cursor_and_with_the_lagging_keys() {
        let held = vec![Held { key: "cluster".into(), first: id(3) }];
        let cursor = RelayCursor { upto: id(9), held };
        assert_eq!(resume_position(&cursor), id(3).previous());
        let is_due = |index, project: Option<&str>| {
            let project = project.map(|name| name.parse().unwrap());
            let event = RecordedEvent { project, ..event(index, EventKind::QuotaSet) };
            is_undelivered(&cursor, &Message::of(&event))
        };
        assert!(!is_due(2, None) && is_due(3, None) && is_due(9, None) && is_due(10, None));
        assert!(!is_due(9, Some("web")) && is_due(10, Some("web")));
    }
}
