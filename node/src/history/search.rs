//! Answers a query about past events with one page. It reads from Postgres as far as events have been copied
//! there, and the rest from the cluster's own event log.
//!
//! After a restore, Postgres may hold *abandoned* events that the restore has undone. Those whose ids were
//! reused are in the table `displaced_events`. A *gap* row stands for lost events. An *incarnation*
//! is the period between two restores, and is the first part of an event's id.

use std::time::{Duration, Instant};

use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Row};
use stratavore_model::{EventId, State};
use stratavore_proto::v1;
use stratavore_raft::{EVENTS_READ_MAX, EventError, Handle};

use crate::convert::id;
use crate::history::database::{Database, Fault, statement};
use crate::history::error::HistoryError;
use crate::history::query::{Found, Page, Query, matching_types};
use crate::history::reader::unreadable;
use crate::history::{History, cursor, fork, schema, sql, store, verify};

/// The time limit for scanning the log for one page, well within a caller's timeout. The page then says where
/// to continue.
const SCAN_FOR: Duration = Duration::from_secs(3);

/// Rows read beyond the limit: a gap and displaced events share their id with another row.
const SPARE_ROWS: usize = 32;

impl History {
    /// Reads one page. `is_current` says that this node has applied everything that was committed when the
    /// query arrived.
    ///
    /// # Errors
    /// What is wrong with the settings, the server or the log.
    pub(crate) async fn search(
        &self,
        raft: &Handle,
        query: &Query,
        is_current: bool,
    ) -> Result<Page, HistoryError> {
        let (mut sources, mut log_query) = (Vec::new(), query.clone());
        // `is_projected` means that events are copied to Postgres.
        if self.is_projected() {
            let settings = &self.settings.postgresql;
            let mut database = Database::connect(settings).await?;
            let read = Box::pin(in_postgres(&mut database, raft, query, is_current)).await;
            let (pages, last_shared) = read.map_err(|fault| fault.explain(settings))?;
            database.close().await;
            (sources, log_query.after) = (pages, query.after.max(last_shared));
        }
        let raft = raft.clone();
        let scanned = tokio::task::spawn_blocking(move || in_log(&raft, &log_query)).await;
        sources.push(scanned.map_err(|error| unreadable(&error))?.map_err(|error| unreadable(&error))?);
        Ok(query.merge(sources))
    }

    /// Ids of runners that Postgres knows by this name or prefix; two when it is ambiguous.
    pub(crate) async fn find_runner(&self, text: &str) -> Result<Vec<String>, HistoryError> {
        if !self.is_projected() {
            return Ok(Vec::new());
        }
        let settings = &self.settings.postgresql;
        let finding = async {
            let mut database = Database::connect(settings).await?;
            let mut ids = Vec::new();
            for row in database.rows(statement(sql::FIND_RUNNER).bind(store::text(text))).await? {
                ids.push(row.try_get(0)?);
                let is_exact_match: bool = row.try_get(1)?;
                if is_exact_match {
                    break;
                }
            }
            database.close().await;
            Ok::<_, Fault>(ids)
        };
        finding.await.map_err(|fault| fault.explain(settings))
    }
}

/// Returns a page from each table of events, and the id of the last event that Postgres shares with this
/// cluster's log.
async fn in_postgres(
    database: &mut Database,
    raft: &Handle,
    query: &Query,
    is_current: bool,
) -> Result<(Vec<Page>, Option<EventId>), Fault> {
    if !schema::has_table(database, "projection_cursor").await? {
        return Ok((Vec::new(), None));
    }
    let cluster =
        raft.read(|state| state.cluster().map(|cluster| cluster.id.to_string())).unwrap_or_default();
    cursor::check_cluster(&store::cursors(database).await?, &cluster)?;
    let (last_shared, _) = fork::last_shared(database, raft).await?;
    let mut page = in_table(database, "events", query).await?;
    let newest = raft.newest_event()?.unwrap_or_default();
    let is_ahead = |event: &Found| event.id.incarnation == newest.incarnation && event.id > newest;
    if is_current {
        // A row ahead of this node's log is newer than the query, or comes from another copy of the cluster.
        // Leave it out, and do not let the next page start beyond it.
        page.found.retain(|event| !is_ahead(event));
        // `stopped` is the event after which the next page continues.
        page.stopped =
            page.stopped.filter(|at| query.backwards || *at <= newest || at.incarnation > newest.incarnation);
    }
    // Another copy of the cluster may have set the abandoned marks in Postgres, so correct them from this
    // node's log where it has the events.
    for event in page.found.iter_mut().filter(|event| event.recorded.is_some() && !is_ahead(event)) {
        if let Some(is_ours) = fork::is_ours(raft, event.id, event.link)? {
            event.shown.abandoned = !is_ours;
        }
    }
    let mut pages = vec![page];
    if schema::has_table(database, "displaced_events").await? {
        let mut page = in_table(database, "displaced_events", query).await?;
        page.found.iter_mut().for_each(|event| event.shown.abandoned = true);
        pages.push(page);
    }
    Ok((pages, Some(last_shared)))
}

async fn in_table(database: &mut Database, table: &str, query: &Query) -> Result<Page, sqlx::Error> {
    let sql = sql::HISTORY_PAGE.replace("FROM events", &format!("FROM {table}"));
    let sql = if query.backwards { sql.replace(" ASC", " DESC") } else { sql };
    // In Postgres an id is the triple (incarnation, log index, ordinal).
    let after = query.after.map_or((-1, -1, -1), store::id);
    let before = query.before.map_or((i64::MAX, 0, 0), store::id);
    let page = statement(AssertSqlSafe(sql))
        .bind(after.0)
        .bind(after.1)
        .bind(after.2)
        .bind(before.0)
        .bind(before.1)
        // A gap row has ordinal -1 and belongs to the event with ordinal 0, so exclude it together with that
        // event.
        .bind(if before.2 == 0 { -1 } else { before.2 })
        .bind(store::text(&query.project))
        .bind(&query.runner)
        .bind(store::text(&query.actor))
        .bind(matching_types(&query.types))
        .bind(query.audited)
        .bind(&query.verbs)
        .bind(store::to_millis(query.since_ms))
        .bind(store::to_millis(query.until_ms))
        .bind((query.limit + SPARE_ROWS) as i64);
    let found = database.rows(page).await?.iter().map(parse_row).collect::<Result<Vec<_>, _>>()?;
    let stopped = found.get(query.limit + SPARE_ROWS - 1).map(|last| last.id);
    Ok(Page { found, stopped })
}

/// Parses a row with the columns of `sql::HISTORY_PAGE`.
fn parse_row(row: &PgRow) -> Result<Found, sqlx::Error> {
    let text = |column: usize| row.try_get::<Option<String>, _>(column).map(Option::unwrap_or_default);
    let (id, host) = (store::event_id(row)?, text(10)?);
    let shown = v1::Event {
        id: Some(id::event_id(id)),
        time_unix_ms: row.try_get(3)?,
        r#type: text(4)?,
        actor: text(5)?,
        project: text(6)?,
        runner: text(7)?,
        epoch: text(8)?.parse().ok().map(id::epoch),
        host: if host.is_empty() { text(9)? } else { host },
        reason: text(11)?,
        abandoned: row.try_get(17)?,
        runner_name: text(18)?,
    };
    // The verb, arguments and outcome of an audited request.
    let request = [text(12)?, text(13)?, text(14)?];
    Ok(Found { id, link: store::link(row, 15)?, shown, request, recorded: verify::event_of(row, id)? })
}

/// Scans this node's event log for one page, for at most [`SCAN_FOR`].
fn in_log(raft: &Handle, query: &Query) -> Result<Page, EventError> {
    let last_too_old = |state: &State| {
        state
            .segments()
            .take_while(|segment| segment.newest.0 < query.since_ms)
            .last()
            .map(|segment| segment.last)
    };
    let after = query.after.max(raft.read(last_too_old)).unwrap_or_default();
    let before = query.before.unwrap_or_else(|| fork::end_of(u64::MAX));
    let (began, mut found) = (Instant::now(), Vec::new());
    let mut at = if query.backwards { before } else { after };
    while began.elapsed() < SCAN_FOR {
        let read = match query.backwards {
            true => raft.events_upto(at.previous(), EVENTS_READ_MAX),
            false => raft.events_after(Some(at), EVENTS_READ_MAX),
        };
        let mut events = match read {
            // Older events have been trimmed, so the page begins with the oldest kept one.
            Err(EventError::Trimmed { .. }) => raft.events_after(None, EVENTS_READ_MAX)?,
            read => read?,
        };
        events.retain(|event| after < event.id && event.id < before);
        let Some(last) = events.last() else { return Ok(Page { found, stopped: None }) };
        at = last.id;
        found.extend(events.into_iter().filter(|event| query.matches(event)).map(Found::from));
        if found.len() > query.limit {
            break;
        }
    }
    Ok(Page { found, stopped: Some(at) })
}
