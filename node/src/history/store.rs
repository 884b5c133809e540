//! The transactions with which the *projector* copies events and table rows to Postgres, and conversions
//! between Rust values and columns.
//!
//! Each write also moves the *cursor*, the row that names the last copied event, so that every event is
//! written exactly once (rule P27 in docs/protocol.md). A *link* is an event's hash in the audit chain, and
//! the *incarnation* is a counter that each restore raises.

use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Executor, Row, SqlSafeStr, SqlStr};
use stratavore_model::{AuditRecord, EventId, Link, RecordedEvent};

use crate::history::crash_point::{self, CrashPoint};
use crate::history::cursor::CursorRow;
use crate::history::database::{Database, statement};
use crate::history::fork::Fork;
use crate::history::months::Month;
use crate::history::row_hmac::Gap;
use crate::history::rows::Batch;
use crate::history::{outbox_table, sql};

/// How the cursor changes in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CursorMove {
    /// From one event to a later one; `rebuilt`: this also fulfils a request to rebuild the tables.
    Forward { from: EventId, rebuilt: bool },
    /// Creates the first cursor in an empty database.
    First,
    /// Takes over the database from another copy of the cluster, as after a restore, and creates a new
    /// cursor.
    TakeOver(Fork),
}

/// One transaction of the projector.
pub(crate) struct Write {
    pub(crate) cluster: String,
    pub(crate) incarnation: u64,
    pub(crate) cursor: CursorMove,
    /// Where the cursor is afterwards.
    pub(crate) upto: EventId,
    /// The link of the event `upto`.
    pub(crate) link: Option<Link>,
    /// The link of the event where the cursor is now.
    pub(crate) from_link: Option<Link>,
    /// Rows of the whole state, for a new or rebuilt history.
    pub(crate) seed: Option<Batch>,
    /// A row that records lost events before this batch, and its HMAC.
    pub(crate) gap: Option<(Gap, Option<Vec<u8>>)>,
    /// Some of the events may already exist, as after a rebuild.
    pub(crate) overlaps: bool,
    pub(crate) batch: Batch,
}

/// Runs the transaction. Returns false, having written nothing, if another writer has moved the cursor.
///
/// # Errors
/// A server error. The transaction may have been committed; reading the cursor shows whether it was.
pub(crate) async fn write(database: &mut Database, write: &Write) -> Result<bool, sqlx::Error> {
    let mut tx = database.begin("").await?;
    if !move_cursor(&mut tx, write).await? {
        tx.rollback().await?;
        return Ok(false);
    }
    crash_point::reached(CrashPoint::CursorMoved);
    if let Some((gap, hmac)) = &write.gap {
        statement(sql::INSERT_GAP)
            .bind(to_millis(gap.at.0))
            .bind(to_bigint(gap.before.incarnation))
            .bind(to_bigint(gap.before.index))
            .bind(&gap.reason)
            .bind(gap.link)
            .bind(hmac)
            .execute(&mut *tx)
            .await?;
    }
    if let Some(seed) = &write.seed {
        insert_rows(&mut tx, seed).await?;
    }
    insert_events(&mut tx, write).await?;
    insert_rows(&mut tx, &write.batch).await?;
    if !write.batch.messages.is_empty() {
        outbox_table::insert(&write.batch.messages, write.overlaps).execute(&mut *tx).await?;
    }
    crash_point::reached(CrashPoint::Projected);
    tx.commit().await?;
    crash_point::reached(CrashPoint::Committed);
    Ok(true)
}

/// Moves or creates the cursor, and returns false if another writer was first.
async fn move_cursor(connection: &mut PgConnection, write: &Write) -> Result<bool, sqlx::Error> {
    let upto = write.upto;
    match &write.cursor {
        CursorMove::Forward { from, rebuilt } => {
            let moved = statement(sql::MOVE_CURSOR)
                .bind(&write.cluster)
                .bind(to_bigint(write.incarnation))
                .bind(to_bigint(upto.incarnation))
                .bind(to_bigint(upto.index))
                .bind(i64::from(upto.ordinal))
                .bind(to_bigint(from.incarnation))
                .bind(to_bigint(from.index))
                .bind(i64::from(from.ordinal))
                .bind(*rebuilt)
                .bind(write.link)
                .bind(write.from_link)
                .execute(connection)
                .await?;
            Ok(moved.rows_affected() == 1)
        }
        CursorMove::First => insert_cursor(connection, write, None).await,
        CursorMove::TakeOver(fork) => insert_cursor(connection, write, Some(fork)).await,
    }
}

/// Creates a cursor. This takes an advisory lock, because an empty table has no row to compare and two
/// clusters may start at once.
async fn insert_cursor(
    connection: &mut PgConnection,
    write: &Write,
    fork: Option<&Fork>,
) -> Result<bool, sqlx::Error> {
    statement(sql::LOCK_SCHEMA).execute(&mut *connection).await?;
    let active = statement(sql::LOCK_CURSOR).fetch_optional(&mut *connection).await?;
    if active.map(|row| unsigned(&row, 0)).transpose()? != fork.and_then(|fork| fork.active_incarnation) {
        return Ok(false);
    }
    if let Some(fork) = fork
        && !fork.abandon_other_history(connection).await?
    {
        return Ok(false);
    }
    let upto = id(write.upto);
    statement(sql::INSERT_CURSOR)
        .bind(&write.cluster)
        .bind(to_bigint(write.incarnation))
        .bind(upto.0)
        .bind(upto.1)
        .bind(upto.2)
        .bind(write.link)
        .execute(connection)
        .await?;
    Ok(true)
}

/// Adds `ON CONFLICT DO NOTHING` to an insert only if `overlaps`, since it makes each row about 50 % slower.
pub(crate) fn insert_sql(statement: &'static str, overlaps: bool) -> SqlStr {
    if overlaps {
        AssertSqlSafe(format!("{statement} ON CONFLICT DO NOTHING")).into_sql_str()
    } else {
        statement.into_sql_str()
    }
}

async fn insert_events(connection: &mut PgConnection, write: &Write) -> Result<(), sqlx::Error> {
    let batch = &write.batch;
    let events = &batch.events;
    if events.is_empty() {
        return Ok(());
    }
    let list = |of: &dyn Fn(&RecordedEvent) -> Option<String>| -> Vec<Option<String>> {
        events.iter().map(of).collect()
    };
    let audit = |event: &RecordedEvent, of: fn(&AuditRecord) -> &str| {
        event.audit.as_deref().map(|a| of(a).to_owned())
    };
    let (at, incarnation, index, ordinal) = ids(batch);
    statement(insert_sql(sql::INSERT_EVENTS, write.overlaps))
        .bind(at)
        .bind(incarnation)
        .bind(index)
        .bind(ordinal)
        .bind(list(&|event| Some(event.kind.to_string())))
        .bind(list(&|event| Some(event.actor.to_string())))
        .bind(list(&|event| event.project.as_ref().map(ToString::to_string)))
        .bind(list(&|event| event.runner.map(|runner| runner.to_string())))
        .bind(list(&|event| event.epoch.map(|epoch| epoch.to_string())))
        .bind(list(&|event| event.host.map(|host| host.to_string())))
        .bind(list(&|event| event.host_name.as_ref().map(ToString::to_string)))
        .bind(list(&|event| Some(text(&event.reason))))
        .bind(events.iter().map(|event| event.link).collect::<Vec<_>>())
        .bind(&batch.hmacs)
        .bind(list(&|event| audit(event, |audit| &audit.verb)))
        .bind(list(&|event| audit(event, |audit| &audit.arguments)))
        .bind(list(&|event| audit(event, |audit| &audit.outcome)))
        .execute(connection)
        .await?;
    Ok(())
}

/// Times, incarnations, indexes and ordinals of a batch's events.
fn ids(batch: &Batch) -> (Vec<i64>, Vec<i64>, Vec<i64>, Vec<i64>) {
    let events = || batch.events.iter();
    (
        events().map(|event| to_millis(event.at.0)).collect(),
        events().map(|event| to_bigint(event.id.incarnation)).collect(),
        events().map(|event| to_bigint(event.id.index)).collect(),
        events().map(|event| i64::from(event.id.ordinal)).collect(),
    )
}

async fn insert_rows(connection: &mut PgConnection, batch: &Batch) -> Result<(), sqlx::Error> {
    let (incarnation, index) = (to_bigint(batch.seen_incarnation), to_bigint(batch.seen_index));
    let projects = || batch.projects.iter();
    if !batch.projects.is_empty() {
        let names = projects().map(|row| row.name.clone()).collect::<Vec<_>>();
        let quotas = projects().map(|row| i64::from(row.max_runners)).collect::<Vec<_>>();
        statement(sql::UPSERT_PROJECTS)
            .bind(&names)
            .bind(projects().map(|row| text(&row.path)).collect::<Vec<_>>())
            .bind(projects().map(|row| json(&row.command)).collect::<Vec<_>>())
            .bind(&quotas)
            .bind(projects().map(|row| to_millis(row.created_at_ms)).collect::<Vec<_>>())
            .bind(incarnation)
            .bind(index)
            .execute(&mut *connection)
            .await?;
        statement(sql::UPSERT_QUOTAS)
            .bind(&names)
            .bind(&quotas)
            .bind(incarnation)
            .bind(index)
            .execute(&mut *connection)
            .await?;
    }
    batch.sessions.write(connection).await?;
    if batch.runners.is_empty() { Ok(()) } else { upsert_runners(connection, batch).await }
}

async fn upsert_runners(connection: &mut PgConnection, batch: &Batch) -> Result<(), sqlx::Error> {
    let rows = || batch.runners.iter();
    let time = |at: Option<u64>| at.map(to_millis);
    statement(sql::UPSERT_RUNNERS)
        .bind(rows().map(|row| row.id.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.project.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.name.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.state.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.epoch.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.host_id.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.host.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.command.as_deref().map(json)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.on_disconnect.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.restart.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| text(&row.reason)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_code).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_signal).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_reason.as_deref().map(text)).collect::<Vec<_>>())
        .bind(rows().map(|row| i64::from(row.restarts)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.created_by.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| time(row.created_at_ms)).collect::<Vec<_>>())
        .bind(rows().map(|row| time(row.started_at_ms)).collect::<Vec<_>>())
        .bind(rows().map(|row| time(row.ended_at_ms)).collect::<Vec<_>>())
        .bind(to_bigint(batch.seen_incarnation))
        .bind(to_bigint(batch.seen_index))
        .execute(connection)
        .await?;
    Ok(())
}

/// Creates a month's partition, if it does not exist.
///
/// # Errors
/// The server or the connection failed.
pub(crate) async fn make_month(database: &mut Database, month: Month) -> Result<(), sqlx::Error> {
    let mut tx = database.begin("SET LOCAL lock_timeout = '2s'").await?;
    statement(sql::LOCK_SCHEMA).execute(&mut *tx).await?;
    let mut taken = Vec::new();
    for table in statement(sql::MONTH_TABLES).bind(month.name()).fetch_all(&mut *tx).await? {
        if table.try_get(1)? {
            return tx.commit().await;
        }
        taken.push(table.try_get(0)?);
    }
    // The connection is reused after a failure, so its lock must be released now.
    match (&mut *tx).execute(AssertSqlSafe(month.partition(&taken))).await {
        Ok(_) => tx.commit().await,
        Err(error) => tx.rollback().await.and(Err(error)),
    }
}

/// Reads all cursor rows.
///
/// # Errors
/// The server or the connection failed.
pub(crate) async fn cursors(database: &mut Database) -> Result<Vec<CursorRow>, sqlx::Error> {
    let rows = database.rows(statement(sql::CURSORS)).await?;
    rows.iter()
        .map(|row| {
            Ok(CursorRow {
                cluster: row.try_get(0)?,
                incarnation: unsigned(row, 1)?,
                at: EventId {
                    incarnation: unsigned(row, 2)?,
                    index: unsigned(row, 3)?,
                    ordinal: u32::try_from(unsigned(row, 4)?).unwrap_or(u32::MAX),
                },
                abandoned_after: row
                    .try_get::<Option<i64>, _>(5)?
                    .map(|index| u64::try_from(index).unwrap_or(0)),
                rebuild_requested: row.try_get(6)?,
                link: link(row, 7)?,
                silent_ms: unsigned(row, 8)?,
            })
        })
        .collect()
}

/// The newest row of `events`.
///
/// # Errors
/// The server or the connection failed.
pub(crate) async fn newest(database: &mut Database) -> Result<Option<EventId>, sqlx::Error> {
    database.rows(statement(sql::NEWEST)).await?.first().map(event_id).transpose()
}

/// Converts to Postgres's signed `bigint`, saturating. No real index or time is that large.
pub(crate) fn to_bigint(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Converts Unix milliseconds, clamped to the year 9999, so that a wrong clock cannot make Postgres refuse a
/// write.
pub(crate) fn to_millis(value: u64) -> i64 {
    const YEAR_9999: u64 = 253_402_214_400_000;
    to_bigint(value.min(YEAR_9999))
}

/// Replaces NUL characters, which Postgres's `text` cannot hold.
pub(crate) fn text(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Replaces escaped NUL characters, which Postgres's `jsonb` cannot hold.
fn json(text: &str) -> String {
    // Escaped backslashes are skipped, because a `u0000` that follows one is ordinary text.
    text.split(r"\\").map(|part| part.replace(r"\u0000", r"\ufffd")).collect::<Vec<_>>().join(r"\\")
}

/// The columns that name an event.
pub(crate) fn id(id: EventId) -> (i64, i64, i64) {
    (to_bigint(id.incarnation), to_bigint(id.index), i64::from(id.ordinal))
}

/// The event that the first three columns name; a gap row has the id of the first event after it.
///
/// # Errors
/// The columns have a different type.
pub(crate) fn event_id(row: &PgRow) -> Result<EventId, sqlx::Error> {
    let ordinal = u32::try_from(unsigned(row, 2)?).unwrap_or(u32::MAX);
    Ok(EventId { incarnation: unsigned(row, 0)?, index: unsigned(row, 1)?, ordinal })
}

/// A link of the audit chain; none also for bytes that cannot be one.
///
/// # Errors
/// The column has a different type.
pub(crate) fn link(row: &PgRow, column: usize) -> Result<Option<Link>, sqlx::Error> {
    Ok(row.try_get::<Option<Vec<u8>>, _>(column)?.and_then(|bytes| bytes.try_into().ok()))
}

/// The value of an unsigned column.
///
/// # Errors
/// The column has a different type.
pub(crate) fn unsigned(row: &PgRow, column: usize) -> Result<u64, sqlx::Error> {
    Ok(u64::try_from(row.try_get::<i64, _>(column)?).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_replaces_nul_characters_and_keeps_text_that_looks_like_their_escape() {
        for original in ["a\0b", r"\u0000", r"\\u0000", "\\\0", "\0\\u0000\0"] {
            let stored = json(&serde_json::to_string(original).unwrap());
            assert_eq!(serde_json::from_str::<String>(&stored).unwrap(), text(original));
        }
    }
}
