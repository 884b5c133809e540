//! Reads and writes the `outbox` table in Postgres, where each event's message waits until RabbitMQ has
//! confirmed it. The *relay* is the task that publishes these messages. All functions return the driver's
//! errors unchanged.
//!
//! An event id takes three columns (incarnation, log index, ordinal), to which `store::id` converts it. Messages with the
//! same *key* (`order_key`) are delivered in order.

use sqlx::Row;
use sqlx::postgres::PgRow;
use stratavore_model::{EventId, RecordedEvent};

use crate::history::database::{Database, Statement, statement};
use crate::history::key_queues::{Depth, Failed, Message, REFILL_ROWS};
use crate::history::store::{self, event_id, insert_sql, to_bigint, unsigned};
use crate::history::{sql, verify};

/// The id of a message that will not be sent again. If some RabbitMQ queue did not get it, the text says why.
pub(crate) type FinishedMessage = (EventId, Option<&'static str>);

/// Builds the statement that inserts `messages`. Set `may_exist` if some of them may exist already.
pub(crate) fn insert(messages: &[Message], may_exist: bool) -> Statement {
    let column = |of: fn(&Message) -> &str| messages.iter().map(of).collect::<Vec<_>>();
    let times: Vec<_> = messages.iter().map(|message| store::to_millis(message.occurred_at_ms)).collect();
    with_ids(
        statement(insert_sql(sql::INSERT_OUTBOX, may_exist)).bind(times),
        messages.iter().map(|message| message.id),
    )
    .bind(column(|message| &message.order_key))
    .bind(column(|message| &message.routing_key))
    .bind(column(|message| &message.kind))
    .bind(column(|message| &message.subject))
    .bind(column(|message| &message.payload))
}

/// Binds the ids as three arrays, one for each column.
fn with_ids(statement: Statement, ids: impl Iterator<Item = EventId>) -> Statement {
    let (incarnations, indexes, ordinals): (Vec<_>, Vec<_>, Vec<_>) = ids.map(store::id).collect();
    statement.bind(incarnations).bind(indexes).bind(ordinals)
}

/// The last event for which a message was created.
pub(crate) async fn newest(database: &mut Database) -> Result<Option<EventId>, sqlx::Error> {
    database.rows(statement(sql::NEWEST_MESSAGE)).await?.first().map(event_id).transpose()
}

/// Records that publishing starts after `event`, by inserting its message as already delivered.
pub(crate) async fn begin_after(database: &mut Database, event: &RecordedEvent) -> Result<(), sqlx::Error> {
    let mut tx = database.begin("").await?;
    let may_exist = true;
    if insert(&[Message::of(event)], may_exist).execute(&mut *tx).await?.rows_affected() > 0 {
        mark_delivered(&[(event.id, Some("skipped"))]).execute(&mut *tx).await?;
    }
    tx.commit().await
}

/// Creates the messages for events that were written to Postgres while no broker was configured.
pub(crate) async fn backfill(
    database: &mut Database,
    after: EventId,
    upto: EventId,
) -> Result<(), sqlx::Error> {
    let mut after = store::id(after);
    while after < store::id(upto) {
        // This reads the table of events, not the outbox.
        let rows = verify::page(database, after, upto).await?;
        let Some(last) = rows.last() else { break };
        after = (last.try_get(0)?, last.try_get(1)?, last.try_get(2)?);
        let mut messages = Vec::new();
        for row in &rows {
            messages.extend(verify::event_of(row, event_id(row)?)?.as_ref().map(Message::of));
        }
        let may_exist = true;
        database.rows(insert(&messages, may_exist)).await?;
    }
    Ok(())
}

/// Undelivered messages after `after`, oldest first, at most `limit`.
pub(crate) async fn page(
    database: &mut Database,
    after: Option<EventId>,
    limit: usize,
) -> Result<Vec<Message>, sqlx::Error> {
    // Every real id is greater than (-1, -1, -1).
    let after = after.map_or((-1, -1, -1), store::id);
    let page = statement(sql::OUTBOX_PAGE).bind(after.0).bind(after.1).bind(after.2).bind(limit as i64);
    database.rows(page).await?.iter().map(message_of_row).collect()
}

/// The oldest undelivered messages of one key up to `upto`, at most [`REFILL_ROWS`].
pub(crate) async fn of_key(
    database: &mut Database,
    key: &str,
    upto: EventId,
) -> Result<Vec<Message>, sqlx::Error> {
    let page = statement(sql::OUTBOX_OF_KEY)
        .bind(key)
        .bind(to_bigint(upto.incarnation))
        .bind(to_bigint(upto.index))
        .bind(i64::from(upto.ordinal))
        .bind(REFILL_ROWS as i64);
    database.rows(page).await?.iter().map(message_of_row).collect()
}

fn message_of_row(row: &PgRow) -> Result<Message, sqlx::Error> {
    Ok(Message {
        id: event_id(row)?,
        order_key: row.try_get(3)?,
        routing_key: row.try_get(4)?,
        kind: row.try_get(5)?,
        subject: row.try_get(6)?,
        payload: row.try_get(7)?,
        attempts: u32::try_from(unsigned(row, 8)?).unwrap_or(u32::MAX),
        occurred_at_ms: unsigned(row, 9)?,
    })
}

/// Builds the statement that marks messages as delivered.
pub(crate) fn mark_delivered(finished: &[FinishedMessage]) -> Statement {
    with_ids(statement(sql::MARK_DELIVERED), finished.iter().map(|(id, _)| *id))
        .bind(finished.iter().map(|(_, why)| *why).collect::<Vec<_>>())
}

/// Builds the statement that records the attempts of refused messages, which will be retried.
pub(crate) fn mark_failed(failed: &[Failed]) -> Statement {
    with_ids(statement(sql::MARK_FAILED), failed.iter().map(|row| row.id))
        .bind(failed.iter().map(|row| i64::from(row.attempts)).collect::<Vec<_>>())
}

/// The number of undelivered messages, and the age of the oldest.
pub(crate) async fn depth(database: &mut Database) -> Result<Depth, sqlx::Error> {
    let row = database.row(statement(sql::OUTBOX_DEPTH)).await?;
    let age: Option<i64> = row.try_get(1)?;
    Ok(Depth { depth: unsigned(&row, 0)?, oldest_ms: u64::try_from(age.unwrap_or(0)).unwrap_or(0) })
}

/// Deletes some of the messages that were delivered long ago; returns whether there were any.
pub(crate) async fn prune(database: &mut Database) -> Result<bool, sqlx::Error> {
    Ok(!database.rows(statement(sql::PRUNE_OUTBOX)).await?.is_empty())
}
