//! The transactions with which the projector copies the cluster's events and replicated state to Postgres. This module also
//! converts between Rust values and columns.
//!
//! Each write also moves the *cursor*, the row that names the last copied event, so that every event is written exactly once
//! (rule P27 in docs/internals/protocol.md). The cursor rows of earlier incarnations stay in the table, but only one cursor is *active*.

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
    /// Moves the cursor from the event `from` to a later event. `rebuilt` is true if the transaction also fulfils an operator's
    /// request to rebuild the tables.
    Forward { from: EventId, rebuilt: bool },
    /// Creates the first cursor in an empty database.
    First,
    /// Takes over the database from another copy of the cluster, for example after a restore, and creates a new cursor. The
    /// `Fork` says where the histories of the two copies diverge.
    TakeOver(Fork),
}

/// One transaction of the projector.
pub(crate) struct Write {
    pub(crate) cluster: String,
    pub(crate) incarnation: u64,
    pub(crate) cursor_move: CursorMove,
    /// The event that the cursor names after the transaction.
    pub(crate) upto: EventId,
    /// The link of the event `upto`.
    pub(crate) upto_link: Option<Link>,
    /// The link of the event that the cursor names before the transaction.
    pub(crate) from_link: Option<Link>,
    /// All rows of the replicated state. They are written when the tables are new or are being rebuilt.
    pub(crate) seed: Option<Batch>,
    /// A *gap row*, which records that events before this batch were lost, and the row's HMAC.
    pub(crate) gap: Option<(Gap, Option<Vec<u8>>)>,
    /// Whether some of the events might be in Postgres already, for example after a rebuild.
    pub(crate) overlaps: bool,
    /// The events to copy, with the rows of the replicated state that they changed.
    pub(crate) batch: Batch,
}

/// Runs the transaction. Returns false, having written nothing, if another writer has moved the cursor.
///
/// # Errors
/// A server error. The transaction might have been committed anyway; read the cursor to find out.
pub(crate) async fn run_transaction(database: &mut Database, write: &Write) -> Result<bool, sqlx::Error> {
    let extra_sql = "";
    let mut tx = database.begin(extra_sql).await?;
    if !move_cursor(&mut tx, write).await? {
        tx.rollback().await?;
        return Ok(false);
    }
    // Tests use the crash points to kill the node between two steps.
    crash_point::crash_if_requested(CrashPoint::CursorMoved);
    if let Some((gap, hmac)) = &write.gap {
        statement(sql::INSERT_GAP)
            .bind(to_bigint_millis(gap.at.0))
            .bind(to_bigint(gap.next_event.incarnation))
            .bind(to_bigint(gap.next_event.index))
            .bind(&gap.reason)
            .bind(gap.link)
            .bind(hmac)
            .execute(&mut *tx)
            .await?;
    }
    if let Some(seed) = &write.seed {
        upsert_state_rows(&mut tx, seed).await?;
    }
    insert_events(&mut tx, write).await?;
    upsert_state_rows(&mut tx, &write.batch).await?;
    // The messages announce the events to RabbitMQ. They wait in the outbox table until RabbitMQ has confirmed them.
    if !write.batch.messages.is_empty() {
        outbox_table::insert_statement(&write.batch.messages, write.overlaps).execute(&mut *tx).await?;
    }
    crash_point::crash_if_requested(CrashPoint::Projected);
    tx.commit().await?;
    crash_point::crash_if_requested(CrashPoint::Committed);
    Ok(true)
}

/// Moves or creates the cursor, and returns false if another writer has changed it first.
async fn move_cursor(connection: &mut PgConnection, write: &Write) -> Result<bool, sqlx::Error> {
    let upto = write.upto;
    match &write.cursor_move {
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
                .bind(write.upto_link)
                .bind(write.from_link)
                .execute(connection)
                .await?;
            Ok(moved.rows_affected() == 1)
        }
        CursorMove::First => insert_cursor(connection, write, None).await,
        CursorMove::TakeOver(fork) => insert_cursor(connection, write, Some(fork)).await,
    }
}

/// Creates a cursor. Returns false if another writer came first.
///
/// This takes the *schema lock*, an advisory lock that serialises the creation of tables and cursors. A row lock is not enough,
/// because two clusters might start at once, and an empty cursor table has no row to lock.
async fn insert_cursor(
    connection: &mut PgConnection,
    write: &Write,
    fork: Option<&Fork>,
) -> Result<bool, sqlx::Error> {
    statement(sql::LOCK_SCHEMA).execute(&mut *connection).await?;
    let active_cursor = statement(sql::LOCK_CURSOR).fetch_optional(&mut *connection).await?;
    // The active cursor must still have the incarnation that `fork` recorded. Without a fork, there must be no active cursor.
    if active_cursor.map(|row| read_unsigned(&row, "incarnation")).transpose()?
        != fork.and_then(|fork| fork.active_incarnation)
    {
        return Ok(false);
    }
    // Mark the other copy's history as abandoned. This fails if that copy has written conflicting rows meanwhile.
    if let Some(fork) = fork
        && !fork.abandon_other_history(connection).await?
    {
        return Ok(false);
    }
    let upto = Position::of(write.upto);
    statement(sql::INSERT_CURSOR)
        .bind(&write.cluster)
        .bind(to_bigint(write.incarnation))
        .bind(upto.incarnation)
        .bind(upto.index)
        .bind(upto.ordinal)
        .bind(write.upto_link)
        .execute(connection)
        .await?;
    Ok(true)
}

/// Adds `ON CONFLICT DO NOTHING` to an insert if `overlaps` is true, that is, if some of the rows might exist already. The clause
/// is left out otherwise, because it makes inserting about 50 % slower.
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
    let text_column = |value_of: &dyn Fn(&RecordedEvent) -> Option<String>| -> Vec<Option<String>> {
        events.iter().map(value_of).collect()
    };
    let audit_field = |event: &RecordedEvent, field_of: fn(&AuditRecord) -> &str| {
        event.audit.as_deref().map(|record| field_of(record).to_owned())
    };
    let (times, incarnations, indexes, ordinals) = time_and_id_columns(batch);
    statement(insert_sql(sql::INSERT_EVENTS, write.overlaps))
        .bind(times)
        .bind(incarnations)
        .bind(indexes)
        .bind(ordinals)
        .bind(text_column(&|event| Some(event.kind.to_string())))
        .bind(text_column(&|event| Some(event.actor.to_string())))
        .bind(text_column(&|event| event.project.as_ref().map(ToString::to_string)))
        .bind(text_column(&|event| event.runner.map(|runner| runner.to_string())))
        .bind(text_column(&|event| event.epoch.map(|epoch| epoch.to_string())))
        .bind(text_column(&|event| event.host.map(|host| host.to_string())))
        .bind(text_column(&|event| event.host_name.as_ref().map(ToString::to_string)))
        .bind(text_column(&|event| Some(replace_nul(&event.reason))))
        .bind(events.iter().map(|event| event.link).collect::<Vec<_>>())
        .bind(&batch.hmacs)
        .bind(text_column(&|event| audit_field(event, |audit| &audit.verb)))
        .bind(text_column(&|event| audit_field(event, |audit| &audit.arguments)))
        .bind(text_column(&|event| audit_field(event, |audit| &audit.outcome)))
        .execute(connection)
        .await?;
    Ok(())
}

/// The times of a batch's events, followed by the three parts of their ids: the incarnation, the Raft index, and the ordinal (the
/// position within the Raft entry).
fn time_and_id_columns(batch: &Batch) -> (Vec<i64>, Vec<i64>, Vec<i64>, Vec<i64>) {
    let events = || batch.events.iter();
    (
        events().map(|event| to_bigint_millis(event.at.0)).collect(),
        events().map(|event| to_bigint(event.id.incarnation)).collect(),
        events().map(|event| to_bigint(event.id.index)).collect(),
        events().map(|event| i64::from(event.id.ordinal)).collect(),
    )
}

/// Inserts or updates the rows of the replicated state in `batch`: projects, quotas, sessions and runners.
async fn upsert_state_rows(connection: &mut PgConnection, batch: &Batch) -> Result<(), sqlx::Error> {
    // The position in the Raft log at which the rows were read.
    let (incarnation, index) = (to_bigint(batch.seen_incarnation), to_bigint(batch.seen_index));
    let projects = || batch.projects.iter();
    if !batch.projects.is_empty() {
        let names = projects().map(|row| row.name.clone()).collect::<Vec<_>>();
        let quotas = projects().map(|row| i64::from(row.max_runners)).collect::<Vec<_>>();
        statement(sql::UPSERT_PROJECTS)
            .bind(&names)
            .bind(projects().map(|row| replace_nul(&row.path)).collect::<Vec<_>>())
            .bind(projects().map(|row| replace_nul_in_json(&row.command)).collect::<Vec<_>>())
            .bind(&quotas)
            .bind(projects().map(|row| to_bigint_millis(row.created_at_ms)).collect::<Vec<_>>())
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
    let optional_millis = |at: Option<u64>| at.map(to_bigint_millis);
    statement(sql::UPSERT_RUNNERS)
        .bind(rows().map(|row| row.id.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.project.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.name.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.state.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.epoch.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.host_id.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.host.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.command.as_deref().map(replace_nul_in_json)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.on_disconnect.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| row.restart.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| replace_nul(&row.reason)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_code).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_signal).collect::<Vec<_>>())
        .bind(rows().map(|row| row.exit_reason.as_deref().map(replace_nul)).collect::<Vec<_>>())
        .bind(rows().map(|row| i64::from(row.restarts)).collect::<Vec<_>>())
        .bind(rows().map(|row| row.created_by.clone()).collect::<Vec<_>>())
        .bind(rows().map(|row| optional_millis(row.created_at_ms)).collect::<Vec<_>>())
        .bind(rows().map(|row| optional_millis(row.started_at_ms)).collect::<Vec<_>>())
        .bind(rows().map(|row| optional_millis(row.ended_at_ms)).collect::<Vec<_>>())
        .bind(to_bigint(batch.seen_incarnation))
        .bind(to_bigint(batch.seen_index))
        .execute(connection)
        .await?;
    Ok(())
}

/// Creates a month's partition of the `events` table, if it does not exist.
pub(crate) async fn create_month_partition(database: &mut Database, month: Month) -> Result<(), sqlx::Error> {
    let mut tx = database.begin("SET LOCAL lock_timeout = '2s'").await?;
    statement(sql::LOCK_SCHEMA).execute(&mut *tx).await?;
    // Other tables might have the name that the partition would get. The partition then gets a name that is still free.
    let mut used_names = Vec::new();
    for table in statement(sql::MONTH_TABLES).bind(month.partition_name()).fetch_all(&mut *tx).await? {
        let is_partition: bool = table.try_get("is_partition")?;
        if is_partition {
            return tx.commit().await;
        }
        used_names.push(table.try_get("table_name")?);
    }
    // The connection is reused after a failure, so roll back explicitly to release the schema lock at once.
    match (&mut *tx).execute(AssertSqlSafe(month.create_partition_sql(&used_names))).await {
        Ok(_) => tx.commit().await,
        Err(error) => tx.rollback().await.and(Err(error)),
    }
}

/// Reads all cursor rows.
pub(crate) async fn read_cursors(database: &mut Database) -> Result<Vec<CursorRow>, sqlx::Error> {
    let rows = database.fetch_rows(statement(sql::CURSORS)).await?;
    rows.iter()
        .map(|row| {
            Ok(CursorRow {
                cluster: row.try_get("cluster")?,
                incarnation: read_unsigned(row, "incarnation")?,
                last_event: EventId {
                    incarnation: read_unsigned(row, "at_incarnation")?,
                    index: read_unsigned(row, "at_index")?,
                    ordinal: u32::try_from(read_unsigned(row, "at_ordinal")?).unwrap_or(u32::MAX),
                },
                // Set if a restore has undone this incarnation's later events. It is the last Raft index that is still valid.
                abandoned_after: row
                    .try_get::<Option<i64>, _>("abandoned_after")?
                    .map(|index| u64::try_from(index).unwrap_or(0)),
                rebuild_requested: row.try_get("rebuild_requested")?,
                link: read_chain_hash(row, "link")?,
                // The time since the row was last updated.
                silent_ms: read_unsigned(row, "silent_ms")?,
            })
        })
        .collect()
}

/// Returns the id of the newest row in the `events` table.
pub(crate) async fn read_newest_event_id(database: &mut Database) -> Result<Option<EventId>, sqlx::Error> {
    database.fetch_rows(statement(sql::NEWEST_EVENT_ID)).await?.first().map(read_event_id).transpose()
}

/// Converts to Postgres's signed `bigint`, saturating. No real index or time is that large.
pub(crate) fn to_bigint(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Converts Unix milliseconds to a `bigint`. The time is clamped to the year 9999, so that a wrong clock cannot make Postgres
/// refuse a write.
pub(crate) fn to_bigint_millis(value: u64) -> i64 {
    const YEAR_9999: u64 = 253_402_214_400_000;
    to_bigint(value.min(YEAR_9999))
}

/// Replaces NUL characters, which Postgres's `text` cannot hold.
pub(crate) fn replace_nul(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Replaces escaped NUL characters, which Postgres's `jsonb` cannot hold.
fn replace_nul_in_json(text: &str) -> String {
    // Escaped backslashes are skipped, because a `u0000` that follows one is ordinary text.
    text.split(r"\\").map(|part| part.replace(r"\u0000", r"\ufffd")).collect::<Vec<_>>().join(r"\\")
}

/// The three columns by which events and their messages are ordered. Unlike an [`EventId`], it can also name a gap row, whose
/// ordinal is -1, and the bounds of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) incarnation: i64,
    pub(crate) index: i64,
    pub(crate) ordinal: i64,
}

impl Position {
    pub(crate) const BEFORE_ALL: Self = Self { incarnation: -1, index: -1, ordinal: -1 };
    pub(crate) const AFTER_ALL: Self = Self { incarnation: i64::MAX, index: 0, ordinal: 0 };

    pub(crate) fn of(id: EventId) -> Self {
        Self {
            incarnation: to_bigint(id.incarnation),
            index: to_bigint(id.index),
            ordinal: i64::from(id.ordinal),
        }
    }

    pub(crate) fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            incarnation: row.try_get("incarnation")?,
            index: row.try_get("log_index")?,
            ordinal: row.try_get("ordinal")?,
        })
    }
}

/// Reads an event id from the columns of a [`Position`]. The `events` table also holds gap rows, which record lost events. For such a
/// row, this returns the incarnation and Raft index of the first event after the gap, and the ordinal 0.
pub(crate) fn read_event_id(row: &PgRow) -> Result<EventId, sqlx::Error> {
    let ordinal = u32::try_from(read_unsigned(row, "ordinal")?).unwrap_or(u32::MAX);
    Ok(EventId {
        incarnation: read_unsigned(row, "incarnation")?,
        index: read_unsigned(row, "log_index")?,
        ordinal,
    })
}

/// Reads a link of the audit chain. Returns `None` if the column is null or has the wrong length.
pub(crate) fn read_chain_hash(row: &PgRow, column: &str) -> Result<Option<Link>, sqlx::Error> {
    Ok(row.try_get::<Option<Vec<u8>>, _>(column)?.and_then(|bytes| bytes.try_into().ok()))
}

/// Reads a `bigint` column as an unsigned number. A negative value gives 0.
pub(crate) fn read_unsigned(row: &PgRow, column: &str) -> Result<u64, sqlx::Error> {
    Ok(u64::try_from(row.try_get::<i64, _>(column)?).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_replaces_nul_characters_and_keeps_text_that_looks_like_their_escape() {
        for original in ["a\0b", r"\u0000", r"\\u0000", "\\\0", "\0\\u0000\0"] {
            let stored = replace_nul_in_json(&serde_json::to_string(original).unwrap());
            assert_eq!(serde_json::from_str::<String>(&stored).unwrap(), replace_nul(original));
        }
    }
}
