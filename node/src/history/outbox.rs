//! The cluster publishes one message to RabbitMQ for each event. The message has the event's id. The *outbox* holds the messages
//! that RabbitMQ has not confirmed yet, for the relay to publish (rule P28 in docs/internals/protocol.md). If the cluster also exports its
//! events to Postgres, the outbox is a table there, whose rows are written together with the events. Otherwise the outbox is the
//! part of the cluster's event log after a *cursor*, which is stored in the replicated state.
//!
//! Each message has an *order key*, such as `cluster` or `runner/<id>`. Messages with the same key are delivered in order, so the
//! relay has a queue for each key ([`KeyQueues`]).
//!
//! All messages up to the id `cursor.upto` have been delivered, with one exception: `cursor.held` lists the keys for which the
//! broker refused a message. Each item of that list has a field `first`, the id of the key's first undelivered message. The key's
//! later messages are undelivered too.

use stratavore_model::{EventId, RecordedEvent, RelayCursor, RunnerId};
use stratavore_raft::{EVENTS_READ_MAX, EventError, Handle};

use crate::config::database::Postgresql;
use crate::gate::Permit;
use crate::history::History;
use crate::history::database::{self, Database};
use crate::history::error::HistoryError;
use crate::history::key_queues::{FailedAttempt, KeyQueues, Message, OutboxDepth, REFILL_ROWS};
use crate::history::outbox_table::{self, FinishedMessage};

/// The most messages in one read.
const PAGE_SIZE: usize = 1_000;

/// Messages in the order of their ids.
pub(crate) struct Page {
    pub(crate) messages: Vec<Message>,
    /// The id of the last row or event that was read, even if that event needed no delivery. `None` if nothing was read.
    pub(crate) last_read: Option<EventId>,
    /// Whether the page was full, in which case more messages might follow.
    pub(crate) is_full: bool,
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
    /// Fails if the settings are invalid or the Postgres server cannot be used.
    pub(crate) async fn in_postgres(permit: Permit, settings: &Postgresql) -> Result<Self, HistoryError> {
        // Commits need not be durable. If Postgres forgets that a message was delivered, the message is sent again, and
        // duplicates are allowed.
        let connection = Box::new(Database::connect(permit, settings).await?.with_asynchronous_commit());
        Ok(Self::Postgres { connection, settings: settings.clone() })
    }

    /// The key queues that the relay starts with.
    pub(crate) fn initial_key_queues(&self) -> KeyQueues {
        match self {
            Self::Postgres { .. } => KeyQueues::default(),
            Self::Log { cursor, .. } => KeyQueues::resuming_from(cursor),
        }
    }

    /// The next undelivered messages after `after`, or from the start if that is `None`.
    pub(crate) async fn read_page(&mut self, after: Option<EventId>) -> Result<Page, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                let messages =
                    explain_errors(settings, outbox_table::read_undelivered(connection, after, PAGE_SIZE))
                        .await?;
                let (last_read, is_full) = (messages.last().map(|last| last.id), messages.len() == PAGE_SIZE);
                Ok(Page { messages, last_read, is_full })
            }
            Self::Log { raft, cursor } => {
                let events = read_event_page(raft, Some(after.unwrap_or_else(|| resume_position(cursor))))?;
                let (last_read, is_full) = (events.last().map(|last| last.id), events.len() == PAGE_SIZE);
                let messages =
                    events.iter().map(Message::from_event).filter(|message| is_undelivered(cursor, message));
                Ok(Page { messages: messages.collect(), last_read, is_full })
            }
        }
    }

    /// Returns the oldest undelivered messages of `key` whose ids are at most `upto`, to refill that key's queue. It returns no
    /// more than [`REFILL_ROWS`] messages. `last_delivered` is the id of the key's last delivered message.
    pub(crate) async fn read_for_key(
        &mut self,
        key: &str,
        last_delivered: EventId,
        upto: EventId,
    ) -> Result<Vec<Message>, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                explain_errors(settings, outbox_table::read_undelivered_for_key(connection, key, upto)).await
            }
            Self::Log { raft, .. } => read_for_key_from_event_log(raft, key, last_delivered, upto).await,
        }
    }

    /// Records in the outbox table which messages were confirmed and which failed. Does nothing for the event log, because the
    /// cursor records those outcomes.
    ///
    /// # Errors
    /// Fails if the outbox cannot be written. The messages are then sent again.
    pub(crate) async fn record_outcomes(
        &mut self,
        confirmed: &[FinishedMessage],
        failed: &[FailedAttempt],
    ) -> Result<(), HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(()) };
        if !confirmed.is_empty() {
            explain_errors(
                settings,
                connection.fetch_rows(outbox_table::mark_delivered_statement(confirmed)),
            )
            .await?;
        }
        if !failed.is_empty() {
            explain_errors(settings, connection.fetch_rows(outbox_table::mark_failed_statement(failed)))
                .await?;
        }
        Ok(())
    }

    /// Counts the undelivered messages. For the event log it counts only those that the relay has read.
    pub(crate) async fn count_undelivered(
        &mut self,
        key_queues: &KeyQueues,
    ) -> Result<OutboxDepth, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                explain_errors(settings, outbox_table::count_undelivered(connection)).await
            }
            Self::Log { .. } => Ok(key_queues.depth(crate::convert::id::now().0)),
        }
    }

    /// An operator can reset a row of the outbox table to undelivered after the relay has read it. Returns whether the oldest
    /// undelivered row is such a row: its id is at most `read_upto`, but its key has no queue. `read_upto` is the id of the last row
    /// that the relay has read.
    pub(crate) async fn has_skipped_rows(
        &mut self,
        read_upto: Option<EventId>,
        key_queues: &KeyQueues,
    ) -> Result<bool, HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(false) };
        let oldest =
            explain_errors(settings, outbox_table::read_undelivered(connection, None, 1)).await?.pop();
        Ok(oldest
            .is_some_and(|oldest| Some(oldest.id) <= read_upto && !key_queues.has_key(&oldest.order_key)))
    }

    /// Deletes some messages that were delivered long ago; returns whether more such messages might remain.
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

// `History` is the part of a node that exports events to Postgres and RabbitMQ.
impl History {
    /// Returns the cursor from the replicated state, or a cursor at [`Self::publishing_start`] if the state records no progress
    /// yet for either RabbitMQ or Postgres. A cursor is used only when there is no outbox table.
    pub(crate) fn relay_cursor(&self, raft: &Handle) -> RelayCursor {
        let stored =
            raft.read(|state| state.export_progress().map(|row| row.relay.clone().unwrap_or_default()));
        stored.unwrap_or_else(|| RelayCursor { upto: self.publishing_start(raft), held: Vec::new() })
    }

    /// Returns the id after which publishing starts when a broker is first configured. An existing cluster should not publish its
    /// whole past, so the result is the id of the last event from before this node started. A cluster that had no project when
    /// this node started counts as new. For a new cluster the result is the zero id, and all events are published.
    pub(crate) fn publishing_start(&self, raft: &Handle) -> EventId {
        let node_start = self.settings.node_started_at;
        // The event log is divided into segments of consecutive events. Find the first segment that has an event from after this
        // node started, or else the last segment. The loop below searches backwards from that segment's last event.
        let search_from = raft.read(|state| {
            // Return `None` for a new cluster.
            state.projects().find(|project| project.created_at < node_start)?;
            let segment = state.segments().find(|segment| segment.newest >= node_start);
            segment.or_else(|| state.segments().next_back()).map(|segment| segment.last)
        });
        let Some(mut upto) = search_from else { return EventId::default() };
        // `events_upto` returns the newest event first.
        while let Ok(events) = raft.events_upto(upto, PAGE_SIZE)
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
    let before_held = cursor.held.iter().map(|held| held.first.previous());
    before_held.fold(cursor.upto, EventId::min)
}

fn is_undelivered(cursor: &RelayCursor, message: &Message) -> bool {
    let is_held = |held: &stratavore_model::Held| held.key == message.order_key && held.first <= message.id;
    message.id > cursor.upto || cursor.held.iter().any(is_held)
}

/// Reads the page of events that follows the id `after`. If an operator has discarded those events from the event log, the page
/// starts at the oldest remaining event.
fn read_event_page(raft: &Handle, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
    let events = match raft.events_after(after, PAGE_SIZE) {
        Err(EventError::Trimmed { .. }) => raft.events_after(None, PAGE_SIZE),
        result => result,
    };
    events.map_err(|error| {
        HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
    })
}

/// [`Outbox::read_for_key`] for the event log.
async fn read_for_key_from_event_log(
    raft: &Handle,
    key: &str,
    last_delivered: EventId,
    upto: EventId,
) -> Result<Vec<Message>, HistoryError> {
    let is_wanted =
        |message: &Message| message.order_key == key && message.id > last_delivered && message.id <= upto;
    if let Some(found) = read_for_runner(raft, key, last_delivered) {
        return Ok(found.into_iter().filter(is_wanted).take(REFILL_ROWS).collect());
    }
    let (mut found, mut read_upto) = (Vec::new(), last_delivered);
    while found.len() < REFILL_ROWS && read_upto < upto {
        let events = read_event_page(raft, Some(read_upto))?;
        let Some(last) = events.last() else { break };
        read_upto = last.id;
        found.extend(events.iter().map(Message::from_event).filter(is_wanted));
        // The event log can be long and reading it is synchronous, so let other tasks run between pages.
        tokio::task::yield_now().await;
    }
    found.truncate(REFILL_ROWS);
    Ok(found)
}

/// Reads one runner's messages, oldest first. This uses the lookup of events by runner, which avoids a scan of the event log but
/// returns only the newest events. Returns `None` if `key` does not name a runner, or if the lookup fails or does not reach back
/// to `last_delivered`.
fn read_for_runner(raft: &Handle, key: &str, last_delivered: EventId) -> Option<Vec<Message>> {
    let runner: RunnerId = key.strip_prefix("runner/")?.parse().ok()?;
    let newest_first = raft.runner_events(runner, EVENTS_READ_MAX).ok()?;
    let is_complete = newest_first.len() < EVENTS_READ_MAX
        || newest_first.last().is_some_and(|oldest| oldest.id <= last_delivered);
    is_complete.then(|| newest_first.iter().rev().map(Message::from_event).collect())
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
    fn p28_a_relay_resumes_with_the_messages_after_the_cursor_and_those_of_held_keys() {
        let held = vec![Held { key: "cluster".into(), first: id(3) }];
        let cursor = RelayCursor { upto: id(9), held };
        assert_eq!(resume_position(&cursor), id(3).previous());
        let needs_delivery = |index, project: Option<&str>| {
            let project = project.map(|name| name.parse().unwrap());
            let event = RecordedEvent { project, ..event(index, EventKind::QuotaSet) };
            is_undelivered(&cursor, &Message::from_event(&event))
        };
        // An event without a project has the key `cluster`.
        assert!(
            !needs_delivery(2, None)
                && needs_delivery(3, None)
                && needs_delivery(9, None)
                && needs_delivery(10, None)
        );
        assert!(!needs_delivery(9, Some("web")) && needs_delivery(10, Some("web")));
    }
}
