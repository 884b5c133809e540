//! The table in which messages wait until the broker has them.

use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};
use stratavore_model::EventId;

use crate::history::lanes::{Depth, Failed, Message, REFILL_ROWS};
use crate::history::sql;
use crate::history::store::{Write, event_id, ids, inserting, number, text, unsigned};

/// Puts the messages of a batch in.
///
/// # Errors
/// Those of the server.
pub(crate) async fn insert(connection: &mut PgConnection, write: &Write) -> Result<(), sqlx::Error> {
    let batch = &write.batch;
    if batch.envelopes.is_empty() {
        return Ok(());
    }
    let messages = || batch.envelopes.iter();
    let (at, incarnation, index, ordinal) = ids(batch);
    sqlx::query(inserting(sql::INSERT_OUTBOX, write))
        .bind(at)
        .bind(incarnation)
        .bind(index)
        .bind(ordinal)
        .bind(messages().map(|message| message.order_key.clone()).collect::<Vec<_>>())
        .bind(messages().map(|message| message.routing_key.clone()).collect::<Vec<_>>())
        .bind(messages().map(|message| message.kind.clone()).collect::<Vec<_>>())
        .bind(messages().map(|message| message.subject.clone()).collect::<Vec<_>>())
        .bind(messages().map(|message| message.payload.clone()).collect::<Vec<_>>())
        .execute(connection)
        .await?;
    Ok(())
}

/// Undelivered messages behind `after`, oldest first, at most `limit`.
///
/// # Errors
/// Those of the server.
pub(crate) async fn page(
    connection: &mut PgConnection,
    after: Option<EventId>,
    limit: usize,
) -> Result<Vec<Message>, sqlx::Error> {
    let after =
        after.map_or((-1, -1, -1), |id| (number(id.incarnation), number(id.index), i64::from(id.ordinal)));
    let rows = sqlx::query(sql::OUTBOX_PAGE)
        .bind(after.0)
        .bind(after.1)
        .bind(after.2)
        .bind(limit as i64)
        .fetch_all(connection)
        .await?;
    rows.iter().map(message).collect()
}

/// The oldest undelivered messages of one key up to `upto`, at most [`REFILL_ROWS`].
///
/// # Errors
/// Those of the server.
pub(crate) async fn of_key(
    connection: &mut PgConnection,
    key: &str,
    upto: EventId,
) -> Result<Vec<Message>, sqlx::Error> {
    let rows = sqlx::query(sql::OUTBOX_OF_KEY)
        .bind(key)
        .bind(number(upto.incarnation))
        .bind(number(upto.index))
        .bind(i64::from(upto.ordinal))
        .bind(REFILL_ROWS as i64)
        .fetch_all(connection)
        .await?;
    rows.iter().map(message).collect()
}

fn message(row: &PgRow) -> Result<Message, sqlx::Error> {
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

/// The broker has them.
///
/// # Errors
/// Those of the server: they stay undelivered and go out once more.
pub(crate) async fn mark_delivered(
    connection: &mut PgConnection,
    ids: &[EventId],
) -> Result<(), sqlx::Error> {
    sqlx::query(sql::MARK_DELIVERED)
        .bind(ids.iter().map(|id| number(id.incarnation)).collect::<Vec<_>>())
        .bind(ids.iter().map(|id| number(id.index)).collect::<Vec<_>>())
        .bind(ids.iter().map(|id| i64::from(id.ordinal)).collect::<Vec<_>>())
        .execute(connection)
        .await?;
    Ok(())
}

/// The broker did not take them, and why.
///
/// # Errors
/// Those of the server.
pub(crate) async fn mark_failed(
    connection: &mut PgConnection,
    failed: &[(Failed, String)],
) -> Result<(), sqlx::Error> {
    let rows = || failed.iter();
    sqlx::query(sql::MARK_FAILED)
        .bind(rows().map(|(row, _)| number(row.id.incarnation)).collect::<Vec<_>>())
        .bind(rows().map(|(row, _)| number(row.id.index)).collect::<Vec<_>>())
        .bind(rows().map(|(row, _)| i64::from(row.id.ordinal)).collect::<Vec<_>>())
        .bind(rows().map(|(row, _)| i64::from(row.attempts)).collect::<Vec<_>>())
        .bind(rows().map(|(row, _)| row.parked).collect::<Vec<_>>())
        .bind(rows().map(|(_, why)| text(why)).collect::<Vec<_>>())
        .execute(connection)
        .await?;
    Ok(())
}

/// Undelivered messages, parked ones among them, and the age of the oldest in milliseconds.
///
/// # Errors
/// Those of the server.
pub(crate) async fn depth(connection: &mut PgConnection) -> Result<Depth, sqlx::Error> {
    let row = sqlx::query(sql::OUTBOX_DEPTH).fetch_one(connection).await?;
    let age: Option<i64> = row.try_get(2)?;
    let oldest_ms = u64::try_from(age.unwrap_or(0)).unwrap_or(0);
    Ok(Depth { depth: unsigned(&row, 0)?, parked: unsigned(&row, 1)?, oldest_ms })
}

/// Forgets messages that were delivered long ago.
///
/// # Errors
/// Those of the server.
pub(crate) async fn prune(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    sqlx::query(sql::PRUNE_OUTBOX).execute(connection).await?;
    Ok(())
}
