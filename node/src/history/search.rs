//! Answers a query about past events with one page of results. The cluster keeps events in its own event log,
//! and can also export them to Postgres. A search reads the exported events from Postgres, and the rest from the
//! event log.
//!
//! An event's id is the triple (incarnation, Raft index, ordinal). After a restore, Postgres might hold abandoned
//! events. If a new event reuses the id of an abandoned one, the abandoned event is *displaced*: moved to the table
//! `displaced_events`. A *gap* row stands for events that were lost before they reached Postgres.
//!
//! The original cluster and a cluster restored from its backup might both have written to the same database.
//! This node belongs to one of the two. The comments below call the other one *another copy* of the cluster.

use std::time::{Duration, Instant};

use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Row};
use stratavore_model::{EventId, State};
use stratavore_proto::v1;
use stratavore_raft::{EVENTS_READ_MAX, EventError, Handle};

use crate::convert::id;
use crate::history::database::{Database, OperationError, statement};
use crate::history::error::HistoryError;
use crate::history::query::{FoundEvent, Page, Query, matching_types};
use crate::history::reader::unreadable_log_error;
use crate::history::store::Position;
use crate::history::{History, cursor, fork, schema, sql, store, verify};

/// The time limit for scanning the event log for one page, well within a caller's timeout. When it is reached,
/// the page is returned early and says where to continue.
const SCAN_TIME_LIMIT: Duration = Duration::from_secs(3);

/// How many rows are read beyond the query's limit. A page is cut only between two ids, and several rows can
/// have the same id: an event, a gap row before it, and displaced events.
const SPARE_ROWS: usize = 32;

impl History {
    /// Reads one page. `is_current` says that this node has applied everything that was committed when the
    /// query arrived.
    ///
    /// # Errors
    /// When the Postgres settings are wrong, the Postgres server fails, or the event log cannot be read.
    pub(crate) async fn search(
        &self,
        raft: &Handle,
        query: &Query,
        is_current: bool,
    ) -> Result<Page, HistoryError> {
        let (mut sources, mut log_query) = (Vec::new(), query.clone());
        if self.has_postgres() {
            let settings = &self.settings.postgresql;
            let mut database = Database::connect(self.permit()?, settings).await?;
            let result = Box::pin(search_postgres(&mut database, raft, query, is_current)).await;
            let (pages, last_shared) = result.map_err(|fault| fault.explain(settings))?;
            database.close().await;
            (sources, log_query.after) = (pages, query.after.max(last_shared));
        }
        let raft = raft.clone();
        let scanned = tokio::task::spawn_blocking(move || search_log(&raft, &log_query)).await;
        sources.push(
            scanned
                .map_err(|error| unreadable_log_error(&error))?
                .map_err(|error| unreadable_log_error(&error))?,
        );
        Ok(query.merge(sources))
    }

    /// Looks up a runner in Postgres by its name or by a prefix of its id. Returns no id if nothing matches, one id for
    /// a clear match, and two ids if `text` is ambiguous.
    pub(crate) async fn find_runner(&self, text: &str) -> Result<Vec<String>, HistoryError> {
        if !self.has_postgres() {
            return Ok(Vec::new());
        }
        let settings = &self.settings.postgresql;
        let lookup = async {
            let mut database = Database::connect(self.permit()?, settings).await?;
            let mut ids = Vec::new();
            for row in database.fetch_rows(statement(sql::FIND_RUNNER).bind(store::replace_nul(text))).await?
            {
                ids.push(row.try_get("id")?);
                let is_exact_match: bool = row.try_get("exact")?;
                if is_exact_match {
                    break;
                }
            }
            database.close().await;
            Ok::<_, OperationError>(ids)
        };
        lookup.await.map_err(|fault| fault.explain(settings))
    }
}

/// Returns a page from each table of events, and the id of the last event that is both in Postgres and in this
/// node's event log. `is_current` is explained at [`History::search`].
async fn search_postgres(
    database: &mut Database,
    raft: &Handle,
    query: &Query,
    is_current: bool,
) -> Result<(Vec<Page>, Option<EventId>), OperationError> {
    // `projection_cursor` records how far events have been exported, and by which cluster. If that table is
    // missing, no event has been exported.
    if !schema::has_table(database, "projection_cursor").await? {
        return Ok((Vec::new(), None));
    }
    let cluster =
        raft.read(|state| state.cluster().map(|cluster| cluster.id.to_string())).unwrap_or_default();
    cursor::check_cluster(&store::read_cursors(database).await?, &cluster)?;
    let (last_shared, _) = fork::find_last_shared_event(database, raft).await?;
    let mut page = search_table(database, "events", query).await?;
    let newest = raft.newest_event()?.unwrap_or_default();
    let is_ahead = |event: &FoundEvent| event.id.incarnation == newest.incarnation && event.id > newest;
    if is_current {
        // A row ahead of this node's event log was either written after the query arrived, or comes from
        // another copy of the cluster. Leave it out.
        page.events.retain(|event| !is_ahead(event));
        // `stopped_at` is the id after which the next page continues. In a forward search, clear it if it is
        // the id of a row that was just left out. Otherwise the next page would skip the events that this node
        // has yet to record.
        page.stopped_at = page
            .stopped_at
            .filter(|at| query.backwards || *at <= newest || at.incarnation > newest.incarnation);
    }
    // Another copy of the cluster might have set the `abandoned` flags in Postgres, so correct them from this
    // node's event log, as far as that log reaches back. `chain_hash`, a hash over an event and its predecessors,
    // distinguishes events with the same id. `log_event` is `None` for gap rows and unparsable rows.
    for event in page.events.iter_mut().filter(|event| event.log_event.is_some() && !is_ahead(event)) {
        if let Some(is_in_log) = fork::is_in_own_log(raft, event.id, event.chain_hash)? {
            event.api_event.abandoned = !is_in_log;
        }
    }
    let mut pages = vec![page];
    if schema::has_table(database, "displaced_events").await? {
        let mut page = search_table(database, "displaced_events", query).await?;
        page.events.iter_mut().for_each(|event| event.api_event.abandoned = true);
        pages.push(page);
    }
    Ok((pages, Some(last_shared)))
}

async fn search_table(database: &mut Database, table: &str, query: &Query) -> Result<Page, sqlx::Error> {
    let sql = sql::HISTORY_PAGE.replace("FROM events", &format!("FROM {table}"));
    let sql = if query.backwards { sql.replace(" ASC", " DESC") } else { sql };
    let after = query.after.map_or(Position::BEFORE_ALL, Position::of);
    let before = query.before.map_or(Position::AFTER_ALL, Position::of);
    let page_statement = statement(AssertSqlSafe(sql))
        .bind(after.incarnation)
        .bind(after.index)
        .bind(after.ordinal)
        .bind(before.incarnation)
        .bind(before.index)
        // A gap row is read with ordinal 0, but stored with -1 so that it sorts just before the event with the
        // same id. If that event is the excluded upper bound, exclude its gap row too.
        .bind(if before.ordinal == 0 { -1 } else { before.ordinal })
        .bind(store::replace_nul(&query.project))
        .bind(&query.runner)
        .bind(store::replace_nul(&query.actor))
        .bind(matching_types(&query.types))
        // An audit event records a user's request. Its verb is the name of that request, such as `launch`.
        .bind(query.audit_only)
        .bind(&query.verbs)
        .bind(store::to_bigint_millis(query.since_ms))
        .bind(store::to_bigint_millis(query.until_ms))
        .bind((query.limit + SPARE_ROWS) as i64);
    let found =
        database.fetch_rows(page_statement).await?.iter().map(parse_row).collect::<Result<Vec<_>, _>>()?;
    let stopped = found.get(query.limit + SPARE_ROWS - 1).map(|last| last.id);
    Ok(Page { events: found, stopped_at: stopped })
}

/// Parses a row with the columns of `sql::HISTORY_PAGE`.
fn parse_row(row: &PgRow) -> Result<FoundEvent, sqlx::Error> {
    let text = |column: &str| row.try_get::<Option<String>, _>(column).map(Option::unwrap_or_default);
    let (id, host_name) = (store::read_event_id(row)?, text("host")?);
    // The table of events has no exit, and a runner's row has that of its last start.
    let exit: Vec<Option<i32>> = row.try_get::<Option<_>, _>("exit_status")?.unwrap_or_default();
    let api_event = v1::Event {
        exit_code: exit.first().copied().flatten(),
        signal: exit.get(1).copied().flatten(),
        id: Some(id::event_id_to_proto(id)),
        time_unix_ms: row.try_get("at")?,
        r#type: text("type")?,
        actor: text("actor")?,
        project: text("project")?,
        runner: text("runner")?,
        epoch: text("epoch")?.parse().ok().map(id::epoch_to_proto),
        host: if host_name.is_empty() { text("host_id")? } else { host_name },
        reason: text("reason")?,
        abandoned: row.try_get("abandoned")?,
        runner_name: text("runner_name")?,
    };
    // The verb, arguments and outcome of a user's request. They are empty unless this is an audit event.
    let request = [text("verb")?, text("arguments")?, text("outcome")?];
    let mut log_event = verify::parse_event(row, id)?;
    log_event
        .iter_mut()
        .for_each(|event| (event.exit_code, event.signal) = (api_event.exit_code, api_event.signal));
    Ok(FoundEvent { id, chain_hash: store::read_chain_hash(row, "link")?, api_event, request, log_event })
}

/// Scans this node's event log for one page, for at most [`SCAN_TIME_LIMIT`].
fn search_log(raft: &Handle, query: &Query) -> Result<Page, EventError> {
    // The log is divided into segments. Skip those whose newest event is older than the queried time range.
    let last_skipped_id = |state: &State| {
        state
            .segments()
            .take_while(|segment| segment.newest.0 < query.since_ms)
            .last()
            .map(|segment| segment.last)
    };
    let after = query.after.max(raft.read(last_skipped_id)).unwrap_or_default();
    // Without an upper bound, use the highest possible id.
    let before = query.before.unwrap_or_else(|| fork::id_after_incarnation(u64::MAX));
    let (began, mut found) = (Instant::now(), Vec::new());
    let mut position = if query.backwards { before } else { after };
    while began.elapsed() < SCAN_TIME_LIMIT {
        let read = match query.backwards {
            true => raft.events_upto(position.previous(), EVENTS_READ_MAX),
            false => raft.events_after(Some(position), EVENTS_READ_MAX),
        };
        let mut events = match read {
            // Older events have been deleted from the log, so the page begins with the oldest kept one.
            Err(EventError::Trimmed { .. }) => raft.events_after(None, EVENTS_READ_MAX)?,
            read => read?,
        };
        events.retain(|event| after < event.id && event.id < before);
        let Some(last) = events.last() else { return Ok(Page { events: found, stopped_at: None }) };
        position = last.id;
        found.extend(events.into_iter().filter(|event| query.matches(event)).map(FoundEvent::from));
        if found.len() > query.limit {
            break;
        }
    }
    Ok(Page { events: found, stopped_at: Some(position) })
}
