//! Implements `stratavore audit verify`, which checks that no event was altered or removed. Each event has a
//! *link*, a hash of itself and the previous link, and the links form the *audit chain*. This verifies the
//! chain in this node's event log, and then in Postgres, where each row also has an HMAC.
//!
//! An *incarnation* is the period between two restores. In Postgres, a *cursor* row names the last event of an
//! incarnation, and a *gap* row records lost events. A position there is the triple (incarnation, log index,
//! ordinal), and `(-1, -1, -1)` is before every row.

use std::collections::BTreeMap;
use std::str::FromStr;

use sqlx::Row;
use sqlx::postgres::PgRow;
use stratavore_model::{AuditRecord, EventId, Link, Millis, RecordedEvent, SegmentRecord};
use stratavore_proto::v1;
use stratavore_raft::Handle;
use tokio::sync::mpsc;

use crate::api::error::ApiError;
use crate::convert::id;
use crate::history::chain::{Break, Chain};
use crate::history::cursor::{self, CursorRow};
use crate::history::database::{self, Database, statement};
use crate::history::error::HistoryError;
use crate::history::row_hmac::{Gap, RowHmac};
use crate::history::{History, schema, sql, store};

/// Events checked between two progress reports.
const PAGE: usize = 1_000;

pub(crate) type VerifyResult = Result<v1::VerifyAuditResponse, ApiError>;

/// One verification, which streams its progress to the caller through `out`.
pub(crate) struct Verification {
    pub(crate) history: History,
    pub(crate) raft: Handle,
    /// Events before this Unix time need not be checked; 0 checks all.
    pub(crate) since_ms: u64,
    pub(crate) out: mpsc::Sender<VerifyResult>,
}

/// The progress in one source: the event log or Postgres.
struct SourceProgress {
    source: &'static str,
    chain: Chain,
    gaps: Vec<v1::AuditGap>,
    /// The first place where the chain does not hold, if one was found.
    broken: Option<Break>,
}

/// Why verification did not reach the end.
enum Stop {
    /// The caller has disconnected.
    CallerGone,
    HistoryError(HistoryError),
    Postgres(sqlx::Error),
}

impl From<HistoryError> for Stop {
    fn from(problem: HistoryError) -> Self {
        Self::HistoryError(problem)
    }
}

impl From<sqlx::Error> for Stop {
    fn from(error: sqlx::Error) -> Self {
        Self::Postgres(error)
    }
}

impl Verification {
    /// Reports progress until both sources are done.
    pub(crate) async fn run(self) {
        let log = self.verify_log().await;
        // `is_projected` means that events are copied to Postgres.
        if self.finish(log).await.is_ok() && self.history.is_projected() {
            let postgres = self.verify_postgres().await;
            drop(self.finish(postgres).await);
        }
    }

    /// Sends the final result for a source. Any error means that no further source should be verified.
    async fn finish(&self, result: Result<SourceProgress, Stop>) -> Result<(), Stop> {
        let problem = match result {
            Ok(progress) => {
                let broken = progress.broken.as_ref().map(|found| self.describe_break(found));
                return self
                    .send(Ok(v1::VerifyAuditResponse { finished: true, broken, ..progress.to_response() }))
                    .await;
            }
            Err(Stop::CallerGone) => return Err(Stop::CallerGone),
            Err(Stop::HistoryError(problem)) => problem,
            Err(Stop::Postgres(error)) => database::explain(&error, &self.history.settings.postgresql),
        };
        let HistoryError { what, next, .. } = problem;
        self.send(Err(ApiError::HistoryUnavailable { message: what, next })).await?;
        Err(Stop::CallerGone)
    }

    async fn send(&self, response: VerifyResult) -> Result<(), Stop> {
        self.out.send(response).await.map_err(|_| Stop::CallerGone)
    }

    /// Verifies the log against the links in its events and those in the replicated state.
    async fn verify_log(&self) -> Result<SourceProgress, Stop> {
        loop {
            let segments = self.segments().await;
            let old = segments.iter().take_while(|segment| segment.newest.0 < self.since_ms).count();
            let progress = self.follow_log(&segments, old.min(segments.len().saturating_sub(1))).await?;
            // Events that were trimmed during the check look like missing ones, so check again if the log's
            // start has moved.
            let oldest = self.raft.read(|state| state.segments().next().map(|segment| segment.first));
            if progress.broken.is_none() || oldest == segments.first().map(|segment| segment.first) {
                return Ok(progress);
            }
        }
    }

    /// The log's segments. The state is updated before the events are on disk, so this waits until they can
    /// be read.
    async fn segments(&self) -> Vec<SegmentRecord> {
        let (index, segments) = self.raft.read_at(|state| state.segments().copied().collect());
        // This fails only when the node stops.
        drop(self.raft.applied().wait_for(|applied| *applied >= index).await);
        segments
    }

    /// Verifies the events of `segments`, except those of the first `skipped` ones.
    async fn follow_log(&self, segments: &[SegmentRecord], skipped: usize) -> Result<SourceProgress, Stop> {
        let (before, segments) = segments.split_at(skipped);
        let expected = segments.iter().map(|segment| (segment.last, segment.chain.map(|chain| chain.head)));
        let link = segments.first().and_then(|segment| segment.chain).map(|chain| chain.before);
        let mut progress = SourceProgress::new("event_log", Chain::after(link, expected));
        let mut after = before.last().map(|segment| segment.last);
        let upto = segments.last().map(|segment| segment.last);
        while after < upto {
            let events = self.raft.events_after(after, PAGE).map_err(|error| {
                HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
            })?;
            let Some(last) = events.last() else { break };
            after = Some(last.id);
            for event in events.iter().filter(|event| Some(event.id) <= upto) {
                if let Err(found) = progress.chain.event(event) {
                    return Ok(SourceProgress { broken: Some(found), ..progress });
                }
            }
            self.send(Ok(progress.to_response())).await?;
        }
        Ok(progress.ended())
    }

    /// Verifies the rows against their HMACs, the chain, and the cursor.
    async fn verify_postgres(&self) -> Result<SourceProgress, Stop> {
        let mut connection = Database::connect(&self.history.settings.postgresql).await?;
        let cursors = store::cursors(&mut connection).await?;
        let (Some(active), Some(mut after)) = (cursor::active(&cursors), self.start(&mut connection).await?)
        else {
            return Ok(SourceProgress::new("postgres", Chain::after(None, None)));
        };
        let (upto, row_hmac) = (active.at, self.raft.read(RowHmac::of));
        // The chain must pass through the link that each cursor has recorded.
        let known: BTreeMap<_, _> = cursors.iter().map(|row| (row.at, row.link)).collect();
        let known = known.into_iter().filter(|(at, _)| store::id(*at) > after && *at <= upto && at.index > 0);
        // A check that begins in the middle has to accept the link of its first event as it is.
        let chain = if self.since_ms == 0 { Chain::after(None, known) } else { Chain::anywhere(known) };
        let mut progress = SourceProgress::new("postgres", chain);
        loop {
            let rows = page(&mut connection, after, upto).await?;
            let Some(last) = rows.last() else {
                let mut progress = progress.ended();
                if progress.broken.is_none() {
                    progress.broken = self.verify_displaced(&mut connection, &row_hmac).await?;
                }
                return Ok(progress);
            };
            after = (last.try_get(0)?, last.try_get(1)?, last.try_get(2)?);
            for row in &rows {
                let row = StoredRow::of(row)?;
                if progress.chain.starts_new_incarnation(row.id) {
                    progress.chain.allow_predecessors(links_before(&mut connection, &cursors, row.id).await?);
                }
                if let Err(found) = progress.check_row(&row, &row_hmac) {
                    return Ok(SourceProgress { broken: Some(found), ..progress });
                }
            }
            self.send(Ok(progress.to_response())).await?;
        }
    }

    /// Checks the HMACs of `displaced_events`: events that a restore has undone, but that queries still list.
    /// They form no single chain.
    async fn verify_displaced(
        &self,
        connection: &mut Database,
        row_hmac: &RowHmac,
    ) -> Result<Option<Break>, sqlx::Error> {
        if !schema::has_table(connection, "displaced_events").await? {
            return Ok(None);
        }
        let sql = sql::EVENT_ROWS.replace("FROM events", "FROM displaced_events");
        let sql = sql.replace("LIMIT $7", "FETCH FIRST $7 ROWS WITH TIES");
        let mut after = (-1, -1, -1);
        loop {
            let rows = connection.rows(between(sql.clone(), after, super::fork::end_of(u64::MAX))).await?;
            let Some(last) = rows.last() else { return Ok(None) };
            after = (last.try_get(0)?, last.try_get(1)?, last.try_get(2)?);
            for row in &rows {
                let StoredRow { id, content, hmac } = StoredRow::of(row)?;
                let hmac = hmac.unwrap_or_default();
                let is_authentic = match content {
                    Content::Event(event) => row_hmac.verify_event(&event, &hmac),
                    Content::Gap(gap) => row_hmac.verify_gap(&gap, &hmac),
                    Content::Other => false,
                };
                // Column 3 is the row's time.
                if !is_authentic && store::unsigned(row, 3)? >= self.since_ms {
                    return Ok(Some(Break::Altered(id)));
                }
            }
        }
    }

    /// The position before the first requested row; none when there is no such row.
    async fn start(&self, connection: &mut Database) -> Result<Option<(i64, i64, i64)>, sqlx::Error> {
        if self.since_ms == 0 {
            return Ok(Some((-1, -1, -1)));
        }
        let row =
            connection.rows(statement(sql::FIRST_SINCE).bind(store::to_millis(self.since_ms))).await?.pop();
        row.map(|row| Ok((row.try_get(0)?, row.try_get(1)?, row.try_get::<i64, _>(2)? - 1))).transpose()
    }

    /// Describes a break for the caller. If an event is missing in Postgres, the event log can often still
    /// name it.
    fn describe_break(&self, found: &Break) -> v1::AuditBreak {
        let (at, what) = match *found {
            Break::Altered(at) => (at, "it is not as it was written".to_owned()),
            Break::Missing { after, before } => {
                let next =
                    self.raft.events_after(after, 1).ok().and_then(|events| events.first().map(|e| e.id));
                match (next.filter(|next| *next < before), after) {
                    (Some(missing), _) => (missing, "it is missing".to_owned()),
                    (None, Some(after)) => (
                        before,
                        format!(
                            "it does not follow {after}: one of them was altered, or what was between them is missing"
                        ),
                    ),
                    (None, None) => (before, "what was before it is missing".to_owned()),
                }
            }
        };
        v1::AuditBreak { at: Some(id::event_id(at)), what }
    }
}

impl SourceProgress {
    const fn new(source: &'static str, chain: Chain) -> Self {
        Self { source, chain, gaps: Vec::new(), broken: None }
    }

    /// Finishes the check after the last event.
    fn ended(self) -> Self {
        Self { broken: self.chain.end().err(), ..self }
    }

    fn to_response(&self) -> v1::VerifyAuditResponse {
        v1::VerifyAuditResponse {
            source: self.source.to_owned(),
            events: self.chain.events,
            uncovered: self.chain.uncovered,
            first: self.chain.first.map(id::event_id),
            upto: self.chain.last.map(id::event_id),
            gaps: self.gaps.clone(),
            broken: None,
            finished: false,
        }
    }

    fn check_row(&mut self, row: &StoredRow, row_hmac: &RowHmac) -> Result<(), Break> {
        let hmac = row.hmac.as_deref().unwrap_or_default();
        match &row.content {
            Content::Gap(gap) => {
                if gap.link.is_some() && !row_hmac.verify_gap(gap, hmac) {
                    return Err(Break::Altered(row.id));
                }
                let reason = gap.reason.clone();
                self.gaps.push(v1::AuditGap { before: Some(id::event_id(row.id)), reason });
                self.chain.gap(row.id, gap.link)
            }
            Content::Event(event) if event.link.is_none() || row_hmac.verify_event(event, hmac) => {
                self.chain.event(event)
            }
            Content::Event(_) | Content::Other => Err(Break::Altered(row.id)),
        }
    }
}

/// A row of `events`.
struct StoredRow {
    id: EventId,
    content: Content,
    hmac: Option<Vec<u8>>,
}

enum Content {
    Event(Box<RecordedEvent>),
    Gap(Gap),
    /// A row that this cluster cannot have written.
    Other,
}

impl StoredRow {
    fn of(row: &PgRow) -> Result<Self, sqlx::Error> {
        // The columns are those of `sql::EVENT_ROWS`: 2 is the ordinal, 3 the time, 11 the reason, 15 the link and 16 the HMAC.
        let (id, hmac) = (store::event_id(row)?, row.try_get(16)?);
        let is_gap = row.try_get::<i64, _>(2)? < 0;
        let content = if is_gap {
            let at = Millis(store::unsigned(row, 3)?);
            Content::Gap(Gap { before: id, at, reason: row.try_get(11)?, link: store::link(row, 15)? })
        } else {
            event_of(row, id)?.map_or(Content::Other, |event| Content::Event(Box::new(event)))
        };
        Ok(Self { id, content, hmac })
    }
}

/// Parses a row with the columns of `sql::EVENT_ROWS`. Returns `None` if a column has a value that no event can have.
pub(crate) fn event_of(row: &PgRow, id: EventId) -> Result<Option<RecordedEvent>, sqlx::Error> {
    let text = |column: usize| row.try_get::<Option<String>, _>(column);
    let audit = match (text(12)?, text(13)?, text(14)?) {
        (Some(verb), Some(arguments), Some(outcome)) => {
            Some(Box::new(AuditRecord { verb: verb.into(), arguments, outcome: outcome.into() }))
        }
        (None, None, None) => None,
        _ => return Ok(None),
    };
    let (Ok(kind), Ok(actor)) = (parsed(text(4)?), parsed(text(5)?)) else { return Ok(None) };
    let (Ok(project), Ok(runner), Ok(epoch)) = (parsed(text(6)?), parsed(text(7)?), parsed(text(8)?)) else {
        return Ok(None);
    };
    let (Ok(host), Ok(host_name)) = (parsed(text(9)?), parsed(text(10)?)) else { return Ok(None) };
    let (Some(kind), Some(actor)) = (kind, actor) else { return Ok(None) };
    let (at, reason, link) = (Millis(store::unsigned(row, 3)?), row.try_get(11)?, store::link(row, 15)?);
    Ok(Some(RecordedEvent {
        id,
        at,
        actor,
        kind,
        project,
        runner,
        epoch,
        host,
        host_name,
        reason,
        audit,
        link,
    }))
}

fn parsed<T: FromStr>(text: Option<String>) -> Result<Option<T>, T::Err> {
    text.map(|text| text.parse()).transpose()
}

/// The next rows of `events` between two ids.
pub(crate) async fn page(
    connection: &mut Database,
    after: (i64, i64, i64),
    upto: EventId,
) -> Result<Vec<PgRow>, sqlx::Error> {
    connection.rows(between(sql::EVENT_ROWS.to_owned(), after, upto)).await
}

fn between(sql: String, after: (i64, i64, i64), upto: EventId) -> database::Statement {
    let upto = store::id(upto);
    statement(sqlx::AssertSqlSafe(sql))
        .bind(after.0)
        .bind(after.1)
        .bind(after.2)
        .bind(upto.0)
        .bind(upto.1)
        .bind(upto.2)
        .bind(PAGE as i64)
}

/// The links from which `id`, the first event of an incarnation, may continue. Each older incarnation offers
/// its newest links at two points: just before the index of `id`, and where a restore abandoned that
/// incarnation. The two points differ if another backup was restored later.
async fn links_before(
    connection: &mut Database,
    cursors: &[CursorRow],
    id: EventId,
) -> Result<Vec<Link>, sqlx::Error> {
    let mut links = Vec::new();
    for older in cursors.iter().filter(|row| row.incarnation < id.incarnation) {
        for upto in [older.abandoned_after, id.index.checked_sub(1)].into_iter().flatten() {
            let newest = statement(sql::LINKS_UPTO)
                .bind(store::to_bigint(older.incarnation))
                .bind(store::to_bigint(upto));
            for row in connection.rows(newest).await? {
                links.extend(store::link(&row, 0)?);
            }
        }
    }
    Ok(links)
}
