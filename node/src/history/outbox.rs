//! Where messages wait until the broker has them: in Postgres, written with their events; without Postgres in the event log itself,
//! after a replicated cursor (P28).

use stratavore_model::{EventId, RecordedEvent, RelayCursor, RunnerId};
use stratavore_raft::{EVENTS_READ_MAX, EventError, Handle};

use crate::config::database::Postgresql;
use crate::history::History;
use crate::history::database::{self, Database};
use crate::history::error::HistoryError;
use crate::history::key_queues::{Depth, Failed, KeyQueues, Message, REFILL_ROWS};
use crate::history::outbox_table::{self, Done};

/// Rows of one read.
const PAGE: usize = 1_000;

/// Messages in the order of their ids.
pub(crate) struct Page {
    pub(crate) messages: Vec<Message>,
    /// Everything up to here was looked at.
    pub(crate) upto: Option<EventId>,
    pub(crate) more: bool,
}

/// Either of the two outboxes.
pub(crate) enum Outbox {
    Postgres { connection: Box<Database>, settings: Postgresql },
    Log { raft: Handle, cursor: RelayCursor },
}

impl Outbox {
    /// The table in Postgres.
    ///
    /// # Errors
    /// What is wrong with the settings or the server.
    pub(crate) async fn in_postgres(settings: &Postgresql) -> Result<Self, HistoryError> {
        // A lost mark repeats a message, which P28 allows.
        let connection = Box::new(Database::connect(settings).await?.without_sync());
        Ok(Self::Postgres { connection, settings: settings.clone() })
    }

    /// The key queues that the relay starts with.
    pub(crate) fn key_queues(&self) -> KeyQueues {
        match self {
            Self::Postgres { .. } => KeyQueues::default(),
            Self::Log { cursor, .. } => KeyQueues::behind(cursor),
        }
    }

    /// The next undelivered messages after `after`; none = from the first.
    ///
    /// # Errors
    /// The outbox cannot be read.
    pub(crate) async fn page(&mut self, after: Option<EventId>) -> Result<Page, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                let messages = ask(settings, outbox_table::page(connection, after, PAGE)).await?;
                let (upto, more) = (messages.last().map(|last| last.id), messages.len() == PAGE);
                Ok(Page { messages, upto, more })
            }
            Self::Log { raft, cursor } => {
                let events = read(raft, Some(after.unwrap_or_else(|| first_wanted(cursor))))?;
                let (upto, more) = (events.last().map(|last| last.id), events.len() == PAGE);
                let messages = events.iter().map(Message::of).filter(|message| is_wanted(cursor, message));
                Ok(Page { messages: messages.collect(), upto, more })
            }
        }
    }

    /// The oldest undelivered messages of one key up to `upto`, at most [`REFILL_ROWS`]; `through` = the last one that is
    /// delivered.
    ///
    /// # Errors
    /// The outbox cannot be read.
    pub(crate) async fn of_key(
        &mut self,
        key: &str,
        through: EventId,
        upto: EventId,
    ) -> Result<Vec<Message>, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => {
                ask(settings, outbox_table::of_key(connection, key, upto)).await
            }
            Self::Log { raft, .. } => of_key_in_log(raft, key, through, upto).await,
        }
    }

    /// Records the outcome of messages. For the event log, the cursor records it.
    ///
    /// # Errors
    /// The outbox cannot be written: the messages are sent again.
    pub(crate) async fn mark(&mut self, confirmed: &[Done], failed: &[Failed]) -> Result<(), HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(()) };
        if !confirmed.is_empty() {
            ask(settings, connection.rows(outbox_table::mark_delivered(confirmed))).await?;
        }
        if !failed.is_empty() {
            ask(settings, connection.rows(outbox_table::mark_failed(failed))).await?;
        }
        Ok(())
    }

    /// The waiting messages; for the event log, only as far as the relay has read.
    ///
    /// # Errors
    /// The outbox cannot be queried.
    pub(crate) async fn depth(&mut self, key_queues: &KeyQueues) -> Result<Depth, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => ask(settings, outbox_table::depth(connection)).await,
            Self::Log { .. } => Ok(key_queues.depth(crate::convert::id::now().0)),
        }
    }

    /// Whether an undelivered row up to `read_upto` is in no per-key queue: someone has reset it to undelivered.
    pub(crate) async fn has_skipped_rows(
        &mut self,
        read_upto: Option<EventId>,
        key_queues: &KeyQueues,
    ) -> Result<bool, HistoryError> {
        let Self::Postgres { connection, settings } = self else { return Ok(false) };
        let oldest = ask(settings, outbox_table::page(connection, None, 1)).await?.pop();
        Ok(oldest.is_some_and(|oldest| Some(oldest.id) <= read_upto && !key_queues.has(&oldest.order_key)))
    }

    /// Deletes some messages that were delivered long ago; returns whether there may be more.
    ///
    /// # Errors
    /// The outbox cannot be written.
    pub(crate) async fn prune(&mut self) -> Result<bool, HistoryError> {
        match self {
            Self::Postgres { connection, settings } => ask(settings, outbox_table::prune(connection)).await,
            Self::Log { .. } => Ok(false),
        }
    }
}

async fn ask<T>(
    settings: &Postgresql,
    asking: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, HistoryError> {
    asking.await.map_err(|error| database::explain(&error, settings))
}

impl History {
    /// The broker's progress according to the replicated state, used when there is no outbox table.
    pub(crate) fn relay_cursor(&self, raft: &Handle) -> RelayCursor {
        let noted = raft.read(|state| state.history().map(|row| row.relay.clone().unwrap_or_default()));
        noted.unwrap_or_else(|| RelayCursor { upto: self.before_messaging(raft), held: Vec::new() })
    }

    /// Where messaging begins when it is new: after the last event from before this node was started with it. A cluster that had
    /// no project by then is new itself, and sends everything.
    pub(crate) fn before_messaging(&self, raft: &Handle) -> EventId {
        let started = self.settings.started;
        let near = raft.read(|state| {
            state.projects().find(|project| project.created_at < started)?;
            let segment = state.segments().find(|segment| segment.newest >= started);
            segment.or_else(|| state.segments().next_back()).map(|segment| segment.last)
        });
        let Some(mut upto) = near else { return EventId::default() };
        while let Ok(events) = raft.events_upto(upto, PAGE)
            && let Some(oldest) = events.last()
        {
            if let Some(event) = events.iter().find(|event| event.at < started) {
                return event.id;
            }
            upto = oldest.id.previous();
        }
        EventId::default()
    }
}

/// Everything below this was delivered.
pub(crate) fn first_wanted(cursor: &RelayCursor) -> EventId {
    let held = cursor.held.iter().map(|held| held.first.previous());
    held.fold(cursor.upto, EventId::min)
}

fn is_wanted(cursor: &RelayCursor, message: &Message) -> bool {
    let is_held = |held: &stratavore_model::Held| held.key == message.order_key && held.first <= message.id;
    message.id > cursor.upto || cursor.held.iter().any(is_held)
}

/// Events after `after`. Any that were trimmed before delivery were discarded by a person.
fn read(raft: &Handle, after: Option<EventId>) -> Result<Vec<RecordedEvent>, HistoryError> {
    let events = match raft.events_after(after, PAGE) {
        Err(EventError::Trimmed { .. }) => raft.events_after(None, PAGE),
        read => read,
    };
    events.map_err(|error| {
        HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
    })
}

async fn of_key_in_log(
    raft: &Handle,
    key: &str,
    through: EventId,
    upto: EventId,
) -> Result<Vec<Message>, HistoryError> {
    let is_missing =
        |message: &Message| message.order_key == key && message.id > through && message.id <= upto;
    if let Some(found) = of_runner(raft, key, through) {
        return Ok(found.into_iter().filter(is_missing).take(REFILL_ROWS).collect());
    }
    let (mut found, mut at) = (Vec::new(), through);
    while found.len() < REFILL_ROWS && at < upto {
        let events = read(raft, Some(at))?;
        let Some(last) = events.last() else { break };
        at = last.id;
        found.extend(events.iter().map(Message::of).filter(is_missing));
        // The log may be long, and reading it never yields on its own.
        tokio::task::yield_now().await;
    }
    found.truncate(REFILL_ROWS);
    Ok(found)
}

/// A runner's events have an index of their own; none when it does not reach back to `through`.
fn of_runner(raft: &Handle, key: &str, through: EventId) -> Option<Vec<Message>> {
    let runner: RunnerId = key.strip_prefix("runner/")?.parse().ok()?;
    let newest_first = raft.runner_events(runner, EVENTS_READ_MAX).ok()?;
    let reaches = newest_first.len() < EVENTS_READ_MAX
        || newest_first.last().is_some_and(|oldest| oldest.id <= through);
    reaches.then(|| newest_first.iter().rev().map(Message::of).collect())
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
    fn p28_a_relay_goes_on_behind_the_cursor_and_with_what_its_keys_lack() {
        let held = vec![Held { key: "cluster".into(), first: id(3) }];
        let cursor = RelayCursor { upto: id(9), held };
        assert_eq!(first_wanted(&cursor), id(3).previous());
        let wanted = |index, project: Option<&str>| {
            let project = project.map(|name| name.parse().unwrap());
            let event = RecordedEvent { project, ..event(index, EventKind::QuotaSet) };
            is_wanted(&cursor, &Message::of(&event))
        };
        assert!(!wanted(2, None) && wanted(3, None) && wanted(9, None) && wanted(10, None));
        assert!(!wanted(9, Some("web")) && wanted(10, Some("web")));
    }
}
