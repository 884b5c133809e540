//! Implements `stratavore audit verify`, which checks that no event was altered or removed. This module verifies the audit chain
//! in two *sources*: first this node's event log, and then the copy in Postgres. Each row in Postgres also has an HMAC, which
//! shows that this cluster wrote the row.
//!
//! Each restore of the cluster from a backup starts a new incarnation. In Postgres, each incarnation has a *cursor* row that
//! names its last copied event. Where events were lost, the table `events` has a *gap* row in their place.

use std::collections::BTreeMap;
use std::str::FromStr;

use sqlx::Row;
use sqlx::postgres::PgRow;
use stratavore_model::{AuditRecord, EventId, Link, Millis, RecordedEvent, SegmentRecord};
use stratavore_proto::v1;
use stratavore_raft::Handle;
use tokio::sync::mpsc;

use crate::convert::id;
use crate::error::ApiError;
use crate::history::chain::{Break, ChainVerifier};
use crate::history::cursor::{self, CursorRow};
use crate::history::database::{self, Database, statement};
use crate::history::error::HistoryError;
use crate::history::row_hmac::{Gap, RowHmac};
use crate::history::store::Position;
use crate::history::{History, schema, sql, store};

/// The number of events that are read at once. Progress is reported after each such page.
const PAGE_SIZE: usize = 1_000;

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
    chain: ChainVerifier,
    gaps: Vec<v1::AuditGap>,
    /// The first place where the chain is broken, if one was found.
    broken: Option<Break>,
}

/// Why verification did not reach the end.
enum Aborted {
    /// Nothing more is to be sent: the caller has disconnected, or has already been sent an error.
    StreamEnded,
    HistoryError(HistoryError),
    Postgres(sqlx::Error),
}

impl From<HistoryError> for Aborted {
    fn from(problem: HistoryError) -> Self {
        Self::HistoryError(problem)
    }
}

impl From<sqlx::Error> for Aborted {
    fn from(error: sqlx::Error) -> Self {
        Self::Postgres(error)
    }
}

impl Verification {
    /// Reports progress until both sources are done.
    pub(crate) async fn run(self) {
        let log_result = self.verify_log().await;
        if self.send_result(log_result).await.is_ok() && self.history.has_postgres() {
            let postgres_result = self.verify_postgres().await;
            drop(self.send_result(postgres_result).await);
        }
    }

    /// Sends the final result for a source. Any error means that no further source should be verified.
    async fn send_result(&self, result: Result<SourceProgress, Aborted>) -> Result<(), Aborted> {
        let problem = match result {
            Ok(progress) => {
                let broken = progress.broken.as_ref().map(|chain_break| self.describe_break(chain_break));
                return self
                    .send(Ok(v1::VerifyAuditResponse { finished: true, broken, ..progress.to_response() }))
                    .await;
            }
            Err(Aborted::StreamEnded) => return Err(Aborted::StreamEnded),
            Err(Aborted::HistoryError(problem)) => problem,
            Err(Aborted::Postgres(error)) => database::explain(&error, &self.history.settings.postgresql),
        };
        let HistoryError { what: message, next: advice, .. } = problem;
        self.send(Err(ApiError::HistoryUnavailable { message, next: advice })).await?;
        Err(Aborted::StreamEnded)
    }

    async fn send(&self, response: VerifyResult) -> Result<(), Aborted> {
        self.out.send(response).await.map_err(|_| Aborted::StreamEnded)
    }

    /// Verifies the event log. The replicated state records the link at the end of each of its segments, and the chain must match
    /// those links too.
    async fn verify_log(&self) -> Result<SourceProgress, Aborted> {
        loop {
            let segments = self.readable_segments().await;
            // `newest` is the time of a segment's newest event.
            let older_than_requested =
                segments.iter().take_while(|segment| segment.newest.0 < self.since_ms).count();
            // The newest segment is always verified.
            let skipped = older_than_requested.min(segments.len().saturating_sub(1));
            let progress = self.verify_segments(&segments, skipped).await?;
            // Old events can be deleted from the log during the check, and then look like missing events. Therefore, repeat a
            // failed check if the start of the log has moved.
            let first_event_now =
                self.raft.read(|state| state.segments().next().map(|segment| segment.first));
            if progress.broken.is_none() || first_event_now == segments.first().map(|segment| segment.first) {
                return Ok(progress);
            }
        }
    }

    /// Returns the event log's segments. The replicated state lists a segment before its events are on disk, so this waits until
    /// the events can be read.
    async fn readable_segments(&self) -> Vec<SegmentRecord> {
        let (index, segments) =
            self.raft.read_with_applied_index(|state| state.segments().copied().collect());
        // This fails only when the node stops.
        drop(self.raft.subscribe_to_applied_index().wait_for(|applied| *applied >= index).await);
        segments
    }

    /// Verifies the events of `segments`, except those of the first `skipped` segments.
    async fn verify_segments(
        &self,
        segments: &[SegmentRecord],
        skipped: usize,
    ) -> Result<SourceProgress, Aborted> {
        let (skipped_segments, segments) = segments.split_at(skipped);
        // `chain.head` is the link of a segment's last event, and `chain.before` is the link that precedes its first event.
        let expected = segments.iter().map(|segment| (segment.last, segment.chain.map(|chain| chain.head)));
        let preceding_link = segments.first().and_then(|segment| segment.chain).map(|chain| chain.before);
        let mut progress =
            SourceProgress::new("event_log", ChainVerifier::starting_after(preceding_link, expected));
        let mut after = skipped_segments.last().map(|segment| segment.last);
        let upto = segments.last().map(|segment| segment.last);
        while after < upto {
            let events = self.raft.events_after(after, PAGE_SIZE).map_err(|error| {
                HistoryError::new(format!("the event log cannot be read: {error}"), "see this node's log")
            })?;
            let Some(last) = events.last() else { break };
            after = Some(last.id);
            for event in events.iter().filter(|event| Some(event.id) <= upto) {
                if let Err(chain_break) = progress.chain.verify_event(event) {
                    return Ok(SourceProgress { broken: Some(chain_break), ..progress });
                }
            }
            self.send(Ok(progress.to_response())).await?;
        }
        Ok(progress.finish())
    }

    /// Verifies the rows in Postgres against their HMACs, the chain, and the links that the cursors record.
    async fn verify_postgres(&self) -> Result<SourceProgress, Aborted> {
        let mut connection =
            Database::connect(self.history.permit()?, &self.history.settings.postgresql).await?;
        let cursors = store::read_cursors(&mut connection).await?;
        // The active cursor belongs to the newest incarnation that has not been replaced by a restore.
        let (Some(active_cursor), Some(mut after)) =
            (cursor::active_row(&cursors), self.start_position(&mut connection).await?)
        else {
            return Ok(SourceProgress::new("postgres", ChainVerifier::starting_after(None, None)));
        };
        let (upto, row_hmac) = (active_cursor.last_event, self.raft.read(RowHmac::from_state));
        // The chain must pass through the link that each cursor has recorded. No event has the log index 0, so a cursor with that
        // index is left out.
        let cursor_links: BTreeMap<_, _> = cursors.iter().map(|row| (row.last_event, row.link)).collect();
        let cursor_links = cursor_links
            .into_iter()
            .filter(|(at, _)| Position::of(*at) > after && *at <= upto && at.index > 0);
        // A check that begins in the middle has to accept the link of its first event as it is.
        let chain = if self.since_ms == 0 {
            ChainVerifier::starting_after(None, cursor_links)
        } else {
            ChainVerifier::starting_anywhere(cursor_links)
        };
        let mut progress = SourceProgress::new("postgres", chain);
        loop {
            let rows = read_page(&mut connection, after, upto).await?;
            let Some(last) = rows.last() else {
                let mut progress = progress.finish();
                if progress.broken.is_none() {
                    progress.broken = self.verify_displaced(&mut connection, &row_hmac).await?;
                }
                return Ok(progress);
            };
            after = Position::read(last)?;
            for row in &rows {
                let row = StoredRow::parse(row)?;
                if progress.chain.starts_new_incarnation(row.id) {
                    progress.chain.allow_predecessors(
                        possible_predecessor_links(&mut connection, &cursors, row.id).await?,
                    );
                }
                if let Err(chain_break) = progress.check_row(&row, &row_hmac) {
                    return Ok(SourceProgress { broken: Some(chain_break), ..progress });
                }
            }
            self.send(Ok(progress.to_response())).await?;
        }
    }

    /// Checks the table `displaced_events`. It holds events that a restore has undone, but that history queries still list. These
    /// events do not form one chain, so only their HMACs can be checked.
    async fn verify_displaced(
        &self,
        connection: &mut Database,
        row_hmac: &RowHmac,
    ) -> Result<Option<Break>, sqlx::Error> {
        if !schema::has_table(connection, "displaced_events").await? {
            return Ok(None);
        }
        let sql = sql::EVENT_ROWS.replace("FROM events", "FROM displaced_events");
        // `WITH TIES` keeps rows with the same position on one page, so that the next page skips none of them.
        let sql = sql.replace("LIMIT $7", "FETCH FIRST $7 ROWS WITH TIES");
        let mut after = Position::BEFORE_ALL;
        loop {
            // The upper bound is the highest possible id, so it excludes no row.
            let rows = connection
                .fetch_rows(page_query(sql.clone(), after, super::fork::id_after_incarnation(u64::MAX)))
                .await?;
            let Some(last) = rows.last() else { return Ok(None) };
            after = Position::read(last)?;
            for row in &rows {
                let StoredRow { id, content, hmac } = StoredRow::parse(row)?;
                let hmac = hmac.unwrap_or_default();
                let is_authentic = match content {
                    Content::Event(event) => row_hmac.verify_event(&event, &hmac),
                    Content::Gap(gap) => row_hmac.verify_gap(&gap, &hmac),
                    Content::Invalid => false,
                };
                if !is_authentic && store::read_unsigned(row, "at")? >= self.since_ms {
                    return Ok(Some(Break::Altered(id)));
                }
            }
        }
    }

    /// Returns the position just before the first row at or after `since_ms`, or `None` if there is no such row.
    async fn start_position(&self, connection: &mut Database) -> Result<Option<Position>, sqlx::Error> {
        if self.since_ms == 0 {
            return Ok(Some(Position::BEFORE_ALL));
        }
        let row = connection
            .fetch_rows(statement(sql::FIRST_EVENT_SINCE).bind(store::to_bigint_millis(self.since_ms)))
            .await?
            .pop();
        let first = row.as_ref().map(Position::read).transpose()?;
        Ok(first.map(|first| Position { ordinal: first.ordinal - 1, ..first }))
    }

    /// Describes a break for the caller. If an event is missing in Postgres, the event log can often still supply that event's id.
    fn describe_break(&self, chain_break: &Break) -> v1::AuditBreak {
        let (at, what) = match *chain_break {
            Break::Altered(at) => (at, "the event was altered".to_owned()),
            // The chain is intact up to the event `after`, and does not continue to the later event `before`.
            Break::Between { after, before } => {
                let next_in_log =
                    self.raft.events_after(after, 1).ok().and_then(|events| events.first().map(|e| e.id));
                match (next_in_log.filter(|next| *next < before), after) {
                    (Some(missing), _) => (missing, "the event is missing".to_owned()),
                    (None, Some(after)) => (
                        before,
                        format!(
                            "the event does not follow {after}: one of the two was altered, or events between them are missing"
                        ),
                    ),
                    (None, None) => (before, "the events before this one are missing".to_owned()),
                }
            }
        };
        v1::AuditBreak { at: Some(id::event_id_to_proto(at)), what }
    }
}

impl SourceProgress {
    const fn new(source: &'static str, chain: ChainVerifier) -> Self {
        Self { source, chain, gaps: Vec::new(), broken: None }
    }

    /// Finishes the check after the last event.
    fn finish(self) -> Self {
        Self { broken: self.chain.finish().err(), ..self }
    }

    fn to_response(&self) -> v1::VerifyAuditResponse {
        v1::VerifyAuditResponse {
            source: self.source.to_owned(),
            events: self.chain.verified_count,
            // The number of events that have no link, because they were written before the audit chain was introduced.
            uncovered: self.chain.unlinked_count,
            first: self.chain.first.map(id::event_id_to_proto),
            upto: self.chain.last.map(id::event_id_to_proto),
            gaps: self.gaps.clone(),
            broken: None,
            finished: false,
        }
    }

    fn check_row(&mut self, row: &StoredRow, row_hmac: &RowHmac) -> Result<(), Break> {
        // A row without a link is older than the audit chain, and its HMAC is not checked. `self.chain` refuses such a row if an
        // earlier row had a link.
        let hmac = row.hmac.as_deref().unwrap_or_default();
        match &row.content {
            Content::Gap(gap) => {
                if gap.link.is_some() && !row_hmac.verify_gap(gap, hmac) {
                    return Err(Break::Altered(row.id));
                }
                let reason = gap.reason.clone();
                self.gaps.push(v1::AuditGap { before: Some(id::event_id_to_proto(row.id)), reason });
                self.chain.skip_gap(row.id, gap.link)
            }
            Content::Event(event) if event.link.is_none() || row_hmac.verify_event(event, hmac) => {
                self.chain.verify_event(event)
            }
            Content::Event(_) | Content::Invalid => Err(Break::Altered(row.id)),
        }
    }
}

/// A row of the table `events` or `displaced_events`.
struct StoredRow {
    id: EventId,
    content: Content,
    hmac: Option<Vec<u8>>,
}

enum Content {
    Event(Box<RecordedEvent>),
    Gap(Gap),
    /// A row that this cluster cannot have written.
    Invalid,
}

impl StoredRow {
    /// Parses a row with the columns of `sql::EVENT_ROWS`.
    fn parse(row: &PgRow) -> Result<Self, sqlx::Error> {
        let (id, hmac) = (store::read_event_id(row)?, row.try_get("hmac")?);
        // A gap row has a negative ordinal.
        let is_gap = row.try_get::<i64, _>("ordinal")? < 0;
        let content = if is_gap {
            let at = Millis(store::read_unsigned(row, "at")?);
            Content::Gap(Gap {
                next_event: id,
                at,
                reason: row.try_get("reason")?,
                link: store::read_chain_hash(row, "link")?,
            })
        } else {
            parse_event(row, id)?.map_or(Content::Invalid, |event| Content::Event(Box::new(event)))
        };
        Ok(Self { id, content, hmac })
    }
}

/// Parses a row with the columns of `sql::EVENT_ROWS`. Returns `None` if a column has a value that no event can have.
pub(crate) fn parse_event(row: &PgRow, id: EventId) -> Result<Option<RecordedEvent>, sqlx::Error> {
    let text = |column: &str| row.try_get::<Option<String>, _>(column);
    let audit = match (text("verb")?, text("arguments")?, text("outcome")?) {
        (Some(verb), Some(arguments), Some(outcome)) => {
            Some(Box::new(AuditRecord { verb: verb.into(), arguments, outcome: outcome.into() }))
        }
        (None, None, None) => None,
        _ => return Ok(None),
    };
    let (Ok(kind), Ok(actor)) = (parse_optional(text("type")?), parse_optional(text("actor")?)) else {
        return Ok(None);
    };
    let (Ok(project), Ok(runner), Ok(epoch)) =
        (parse_optional(text("project")?), parse_optional(text("runner")?), parse_optional(text("epoch")?))
    else {
        return Ok(None);
    };
    let (Ok(host), Ok(host_name)) = (parse_optional(text("host_id")?), parse_optional(text("host")?)) else {
        return Ok(None);
    };
    let (Some(kind), Some(actor)) = (kind, actor) else { return Ok(None) };
    let (at, reason, link) = (
        Millis(store::read_unsigned(row, "at")?),
        row.try_get("reason")?,
        store::read_chain_hash(row, "link")?,
    );
    Ok(Some(RecordedEvent {
        exit_code: None,
        signal: None,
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

fn parse_optional<T: FromStr>(text: Option<String>) -> Result<Option<T>, T::Err> {
    text.map(|text| text.parse()).transpose()
}

/// Reads up to `PAGE_SIZE` rows of the table `events`, from just after the position `after` up to and including the event `upto`.
pub(crate) async fn read_page(
    connection: &mut Database,
    after: Position,
    upto: EventId,
) -> Result<Vec<PgRow>, sqlx::Error> {
    connection.fetch_rows(page_query(sql::EVENT_ROWS.to_owned(), after, upto)).await
}

fn page_query(sql: String, after: Position, upto: EventId) -> database::Statement {
    let upto = Position::of(upto);
    statement(sqlx::AssertSqlSafe(sql))
        .bind(after.incarnation)
        .bind(after.index)
        .bind(after.ordinal)
        .bind(upto.incarnation)
        .bind(upto.index)
        .bind(upto.ordinal)
        .bind(PAGE_SIZE as i64)
}

/// Returns the links that can precede `id`, the first event of an incarnation. That event follows the last event of the restored
/// backup, but it is not known exactly where the backup ended. So for every older incarnation, this function returns the links of
/// the last few events at or before each of two log indexes:
///
/// - The `abandoned_after` of the older incarnation's cursor: the index of its last event that the most recent restore kept.
/// - The index just before that of `id`, because a restored cluster continues the backup's Raft log.
///
/// Normally both lead to the same event. But every restore overwrites `abandoned_after`. If the cluster was restored again after
/// `id` was written, `abandoned_after` describes that restore, and not the one that started `id`'s incarnation.
async fn possible_predecessor_links(
    connection: &mut Database,
    cursors: &[CursorRow],
    id: EventId,
) -> Result<Vec<Link>, sqlx::Error> {
    let mut links = Vec::new();
    for older in cursors.iter().filter(|row| row.incarnation < id.incarnation) {
        for upto in [older.abandoned_after, id.index.checked_sub(1)].into_iter().flatten() {
            let query = statement(sql::NEWEST_LINKS_OF_INCARNATION)
                .bind(store::to_bigint(older.incarnation))
                .bind(store::to_bigint(upto));
            for row in connection.fetch_rows(query).await? {
                links.extend(store::read_chain_hash(&row, "link")?);
            }
        }
    }
    Ok(links)
}
