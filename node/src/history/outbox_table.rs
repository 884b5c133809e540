//! Reads and writes the `outbox` table in Postgres. Each event of the cluster has one message for RabbitMQ, which waits in this
//! table until RabbitMQ has confirmed it. Messages with the same `order_key` are delivered in order. All functions return the
//! errors of `sqlx` unchanged.
//!
//! A message has the id of its event. That id takes three columns: the cluster's incarnation, the index of the Raft log entry
//! that emitted the event, and the event's *ordinal* within that entry.

use sqlx::Row;
use sqlx::postgres::PgRow;
use stratavore_model::{EventId, RecordedEvent};

use crate::history::database::{Database, Statement, statement};
use crate::history::key_queues::{FailedAttempt, Message, OutboxDepth, REFILL_ROWS};
use crate::history::store::{self, Position, insert_sql, read_event_id, read_unsigned, to_bigint};
use crate::history::{sql, verify};

/// The id of a message that will not be sent again. If some RabbitMQ queue did not get the message, the second field gives the
/// reason.
pub(crate) type FinishedMessage = (EventId, Option<&'static str>);

/// Builds the statement that inserts `messages`. If `skip_existing` is true, messages that are already in the table are skipped.
pub(crate) fn insert_statement(messages: &[Message], skip_existing: bool) -> Statement {
    let column = |field: fn(&Message) -> &str| messages.iter().map(field).collect::<Vec<_>>();
    let times: Vec<_> =
        messages.iter().map(|message| store::to_bigint_millis(message.occurred_at_ms)).collect();
    bind_ids(
        statement(insert_sql(sql::INSERT_OUTBOX, skip_existing)).bind(times),
        messages.iter().map(|message| message.id),
    )
    .bind(column(|message| &message.order_key))
    .bind(column(|message| &message.routing_key))
    .bind(column(|message| &message.kind))
    .bind(column(|message| &message.subject))
    .bind(column(|message| &message.payload))
}

/// Binds the ids as three arrays, one for each column.
fn bind_ids(statement: Statement, ids: impl Iterator<Item = EventId>) -> Statement {
    let (incarnations, indexes, ordinals): (Vec<_>, Vec<_>, Vec<_>) =
        ids.map(Position::of).map(|at| (at.incarnation, at.index, at.ordinal)).collect();
    statement.bind(incarnations).bind(indexes).bind(ordinals)
}

/// Returns the id of the last event for which a message was created.
pub(crate) async fn read_newest_id(database: &mut Database) -> Result<Option<EventId>, sqlx::Error> {
    database.fetch_rows(statement(sql::NEWEST_MESSAGE_ID)).await?.first().map(read_event_id).transpose()
}

/// Records that only the events after `event` are to be published. It inserts the message for `event` and marks it as delivered.
/// That is enough, because messages are created only for the events after the table's newest message ([`read_newest_id`]).
pub(crate) async fn start_publishing_after(
    database: &mut Database,
    event: &RecordedEvent,
) -> Result<(), sqlx::Error> {
    // This transaction needs no Postgres settings of its own.
    let extra_settings = "";
    let mut tx = database.begin(extra_settings).await?;
    let skip_existing = true;
    if insert_statement(&[Message::from_event(event)], skip_existing).execute(&mut *tx).await?.rows_affected()
        > 0
    {
        mark_delivered_statement(&[(event.id, Some("skipped"))]).execute(&mut *tx).await?;
    }
    tx.commit().await
}

/// Creates the missing messages for the events after `after`, up to and including `upto`. These events were written to Postgres
/// while RabbitMQ was not configured.
pub(crate) async fn backfill(
    database: &mut Database,
    after: EventId,
    upto: EventId,
) -> Result<(), sqlx::Error> {
    let mut after = Position::of(after);
    while after < Position::of(upto) {
        // This reads the table of events, not the outbox.
        let rows = verify::read_page(database, after, upto).await?;
        let Some(last) = rows.last() else { break };
        after = Position::read(last)?;
        let mut messages = Vec::new();
        for row in &rows {
            messages.extend(verify::parse_event(row, read_event_id(row)?)?.as_ref().map(Message::from_event));
        }
        let skip_existing = true;
        database.fetch_rows(insert_statement(&messages, skip_existing)).await?;
    }
    Ok(())
}

/// Returns up to `limit` undelivered messages whose id is greater than `after`, the oldest first.
pub(crate) async fn read_undelivered(
    database: &mut Database,
    after: Option<EventId>,
    limit: usize,
) -> Result<Vec<Message>, sqlx::Error> {
    let after = after.map_or(Position::BEFORE_ALL, Position::of);
    let query = statement(sql::OUTBOX_PAGE)
        .bind(after.incarnation)
        .bind(after.index)
        .bind(after.ordinal)
        .bind(limit as i64);
    database.fetch_rows(query).await?.iter().map(parse_message).collect()
}

/// Returns the oldest undelivered messages that have this `order_key` and an id of at most `upto`. It returns no more than
/// [`REFILL_ROWS`] messages.
pub(crate) async fn read_undelivered_for_key(
    database: &mut Database,
    order_key: &str,
    upto: EventId,
) -> Result<Vec<Message>, sqlx::Error> {
    let query = statement(sql::OUTBOX_OF_KEY)
        .bind(order_key)
        .bind(to_bigint(upto.incarnation))
        .bind(to_bigint(upto.index))
        .bind(i64::from(upto.ordinal))
        .bind(REFILL_ROWS as i64);
    database.fetch_rows(query).await?.iter().map(parse_message).collect()
}

fn parse_message(row: &PgRow) -> Result<Message, sqlx::Error> {
    Ok(Message {
        id: read_event_id(row)?,
        order_key: row.try_get("order_key")?,
        routing_key: row.try_get("routing_key")?,
        kind: row.try_get("type")?,
        subject: row.try_get("subject")?,
        payload: row.try_get("payload")?,
        attempts: u32::try_from(read_unsigned(row, "attempts")?).unwrap_or(u32::MAX),
        occurred_at_ms: read_unsigned(row, "at")?,
    })
}

/// Builds the statement that marks messages as delivered, so that they are not sent again. This includes the messages that some
/// queue did not get; their reason is stored with the mark.
pub(crate) fn mark_delivered_statement(finished: &[FinishedMessage]) -> Statement {
    bind_ids(statement(sql::MARK_DELIVERED), finished.iter().map(|(id, _)| *id))
        .bind(finished.iter().map(|(_, reason)| *reason).collect::<Vec<_>>())
}

/// Builds the statement that records the number of attempts for messages that RabbitMQ has refused and that will be retried.
pub(crate) fn mark_failed_statement(failed: &[FailedAttempt]) -> Statement {
    bind_ids(statement(sql::MARK_FAILED), failed.iter().map(|row| row.id))
        .bind(failed.iter().map(|row| i64::from(row.attempts)).collect::<Vec<_>>())
}

/// Returns the number of undelivered messages, and the age of the oldest.
pub(crate) async fn count_undelivered(database: &mut Database) -> Result<OutboxDepth, sqlx::Error> {
    let row = database.fetch_row(statement(sql::OUTBOX_DEPTH)).await?;
    let age: Option<i64> = row.try_get("oldest_age_ms")?;
    Ok(OutboxDepth {
        message_count: read_unsigned(&row, "message_count")?,
        oldest_age_ms: u64::try_from(age.unwrap_or(0)).unwrap_or(0),
    })
}

/// Deletes some of the messages that were delivered long ago; returns whether there were any.
pub(crate) async fn prune(database: &mut Database) -> Result<bool, sqlx::Error> {
    Ok(!database.fetch_rows(statement(sql::PRUNE_OUTBOX)).await?.is_empty())
}
