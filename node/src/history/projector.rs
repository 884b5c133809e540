//! The *projector*: the leader's task that copies the event log to Postgres, one page per transaction
//! (rule P27 in docs/protocol.md). Each transaction also moves the *cursor*, the row that names the last copied
//! event, by compare-and-swap. So every event is written exactly once, even if another node believes that it
//! leads.
//!
//! A *seed* fills the tables from the whole state. A restore raises the cluster's *incarnation*; the
//! projector then *takes over* the database from the *fork*, the last event that both histories share. An
//! event's *link* is a hash over all events up to it. The *outbox* table holds the messages for RabbitMQ.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::command::VERSION_6;
use stratavore_model::{EventId, Link, Millis};
use stratavore_raft::{EventError, Handle};
use tokio::time::Instant;

use crate::config::database::Postgresql;
use crate::convert::id;
use crate::history::cursor::{self, Begin, CursorRow, LogFacts};
use crate::history::database::{Database, Fault, statement, with_timeout};
use crate::history::error::HistoryError;
use crate::history::fork::{self, Fork};
use crate::history::months::Month;
use crate::history::progress::{Backoff, ExportStatus};
use crate::history::quotas::QuotaRows;
use crate::history::reader::Reader;
use crate::history::row_hmac::{Gap, RowHmac};
use crate::history::rows::Batch;
use crate::history::store::{self, CursorMove, Write};
use crate::history::{History, outbox, outbox_table, schema, sql};

/// The interval of the periodic work, which includes showing in the cursor row that this projector is alive.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// How long new events wait before they are written. This batches them, and keeps the work from competing
/// with the launch that caused them. It is short because messages should reach the broker within 50 ms.
const LINGER: Duration = Duration::from_millis(10);

/// The task that runs for one term of this node as leader.
pub(crate) struct Projector {
    raft: Handle,
    settings: Postgresql,
    history: History,
    /// Where the projector reports its progress and errors to the rest of the node.
    status: ExportStatus,
}

/// The state of one connection to Postgres. After an error the projector starts a new attempt.
pub(crate) struct Attempt {
    database: Database,
    /// The cursor rows at the start of the attempt.
    cursors: Vec<CursorRow>,
    /// The age of this incarnation, measured just before `cursors` was read.
    age_ms: u64,
    /// The months whose partition of the `events` table is known to exist.
    months: BTreeSet<Month>,
    /// The cluster's id.
    cluster: String,
    incarnation: u64,
    /// The position of the cursor: the last event written.
    at: EventId,
    /// The link of the event `at`.
    link: Option<Link>,
    /// The newest row of `events` at the start of the attempt. Events up to it may already have rows.
    newest: Option<EventId>,
    /// Reads the cluster's event log, and turns events into rows.
    reader: Reader,
    /// The budget and quota rows that were last written.
    quotas: Option<QuotaRows>,
}

impl Projector {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            raft,
            settings: history.settings.postgresql.clone(),
            history: history.clone(),
            status: history.shared.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::default();
        loop {
            let Err(fault) = Box::pin(self.follow(&mut backoff)).await;
            self.status.set_projector_error(fault.explain(&self.settings));
            backoff.wait().await;
        }
    }

    /// Connects, finds the position, and follows the log.
    async fn follow(&self, backoff: &mut Backoff) -> Result<std::convert::Infallible, Fault> {
        let mut attempt = self.connect().await?;
        self.begin(&mut attempt).await?;
        // If the event was trimmed, its time is unknown. Time 0 then prevents all trimming by age.
        let time = fork::event_at(&self.raft, attempt.at)?.map_or(Millis(0), |event| event.at);
        self.status.committed(attempt.at, time);
        let mut applied = self.raft.applied();
        let mut last_upkeep = Instant::now();
        let mut next = None;
        loop {
            if last_upkeep.elapsed() >= UPKEEP_INTERVAL {
                self.upkeep(&mut attempt).await?;
                last_upkeep = Instant::now();
            }
            if next.is_none() {
                applied.mark_unchanged();
                next = attempt.reader.next(attempt.at).await?;
            }
            let is_idle = next.is_none();
            if let Some(batch) = next.take() {
                next = self.write_and_read_next(&mut attempt, batch).await?;
            }
            // Reset the back-off only here, since a server that accepts connections may still refuse every
            // write.
            backoff.reset();
            self.status.clear_projector_error();
            if is_idle
                && let Ok(changed) =
                    tokio::time::timeout_at(last_upkeep + UPKEEP_INTERVAL, applied.changed()).await
            {
                // `changed` fails only when the node stops. The longer sleep then avoids spinning.
                tokio::time::sleep(if changed.is_ok() { LINGER } else { UPKEEP_INTERVAL }).await;
            }
        }
    }

    /// Connects, creates the tables, and reads the cursor.
    pub(crate) async fn connect(&self) -> Result<Attempt, Fault> {
        let mut database = Database::connect(&self.settings).await?;
        let (cluster, incarnation, row_hmac, is_version_6) = self.raft.read(|state| {
            let id = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (id, state.incarnation(), RowHmac::of(state), state.is_at(VERSION_6))
        });
        let wanted = if is_version_6 { schema::NEWEST } else { schema::OF_FIRST_RELEASE };
        Box::pin(schema::migrate(&mut database, &self.settings, wanted)).await?;
        let start = EventId { incarnation, index: 0, ordinal: 0 };
        let first = self.raft.events_after(Some(start), 1).ok().and_then(|mut events| events.pop());
        let age_ms = first.map_or(u64::MAX, |event| id::now().since(event.at));
        let cursors = store::cursors(&mut database).await?;
        let (at, link) = cursor::active(&cursors).map_or((start, None), |row| (row.at, row.link));
        let newest = store::newest(&mut database).await?;
        let reader = Reader { raft: self.raft.clone(), messages_after: None, row_hmac };
        Ok(Attempt {
            database,
            cursors,
            age_ms,
            months: BTreeSet::new(),
            cluster,
            incarnation,
            at,
            link,
            newest,
            reader,
            quotas: None,
        })
    }

    /// Decides where to resume, and first seeds or takes over the database if that is needed.
    async fn begin(&self, attempt: &mut Attempt) -> Result<(), Fault> {
        let facts = self.facts(attempt)?;
        // If an opening transaction is needed: how it moves the cursor, and whether events were lost before it.
        let opening = match cursor::begin(&attempt.cursors, &attempt.cluster, &facts) {
            Begin::Stop(problem) => return Err(problem.into()),
            Begin::TakeOver => {
                let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
                return self.take_over(attempt, fork, &facts).await;
            }
            Begin::Resume => None,
            Begin::First => Some((CursorMove::First, facts.trimmed_upto.is_some())),
            Begin::Rebuild { gap } => Some((CursorMove::Forward { from: attempt.at, rebuilt: true }, gap)),
        };
        let publish_after = self.catch_up_messages(attempt).await?;
        if let Some((cursor, gap)) = opening {
            self.write_opening(attempt, cursor, gap).await?;
        }
        if let Some(after) = publish_after
            && let Some(event) = fork::event_at(&self.raft, after)?
        {
            with_timeout(outbox_table::begin_after(&mut attempt.database, &event)).await?;
        }
        Ok(())
    }

    /// Implements `stratavore history rebuild`. It may run on any node, provided that the node caught up
    /// after the attempt's cursors were read.
    pub(crate) async fn rebuild(&self, mut attempt: Attempt, take_over: bool) -> Result<(), Fault> {
        cursor::check_cluster(&attempt.cursors, &attempt.cluster)?;
        let facts = self.facts(&attempt)?;
        let row = cursor::active(&attempt.cursors).ok_or_else(|| {
            HistoryError::new("Postgres has no history of this cluster yet", "wait for the first projection")
        })?;
        if cursor::is_ours(row, &facts) {
            attempt
                .database
                .rows(statement(sql::REQUEST_REBUILD).bind(store::to_bigint(row.incarnation)))
                .await?;
            return Ok(());
        }
        let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
        // `displaces` means that a takeover would move rows of the other history out of the `events` table.
        if !take_over && (fork.displaces || row.incarnation != attempt.incarnation) {
            return Err(HistoryError::stalled(
                "the database is held by another copy of this cluster",
                cursor::TAKE_OVER,
            )
            .into());
        }
        self.take_over(&mut attempt, fork, &facts).await
    }

    /// Takes over the database. The first events after the fork are written in the same transaction, so that
    /// the other copy of the cluster cannot mistake the new cursor for its own.
    async fn take_over(&self, attempt: &mut Attempt, fork: Fork, facts: &LogFacts) -> Result<(), Fault> {
        if fork.displaces {
            Box::pin(schema::migrate(&mut attempt.database, &self.settings, schema::NEWEST)).await?;
        }
        // Continue from the last event that both histories share.
        (attempt.at, attempt.link) = fork.shared;
        self.catch_up_messages(attempt).await?;
        // Outbox rows after the fork belong to the other history.
        attempt.reader.messages_after = attempt.reader.messages_after.min(Some(attempt.at));
        let gap = facts.is_trimmed_after(attempt.at);
        self.write_opening(attempt, CursorMove::TakeOver(fork), gap).await
    }

    /// Creates the outbox rows that a leader without a broker has left out (rule P28). If the outbox is
    /// empty, publishing is being switched on, and this returns the event after which it starts.
    async fn catch_up_messages(&self, attempt: &mut Attempt) -> Result<Option<EventId>, Fault> {
        if !self.history.settings.rabbitmq.is_configured() {
            return Ok(None);
        }
        let newest = outbox_table::newest(&mut attempt.database).await?;
        let after = match newest {
            Some(newest) => newest,
            None if attempt.cursors.is_empty() => {
                outbox::resume_position(&self.history.relay_cursor(&self.raft))
            }
            None => self.history.messaging_start(&self.raft).min(attempt.at),
        };
        outbox_table::backfill(&mut attempt.database, after, attempt.at).await?;
        attempt.reader.messages_after = Some(after);
        Ok(newest.is_none().then_some(after))
    }

    /// Writes the first transaction of an empty database, a takeover or a rebuild: the seed, the first events
    /// and, with `has_gap`, a row that records lost events.
    async fn write_opening(
        &self,
        attempt: &mut Attempt,
        cursor: CursorMove,
        has_gap: bool,
    ) -> Result<(), Fault> {
        let is_first = cursor == CursorMove::First;
        let events = attempt.reader.page((!has_gap && !is_first).then_some(attempt.at))?;
        let gap = events.first().filter(|_| has_gap).map(|first| {
            let reason = match is_first {
                true => "earlier events were cut before history was switched on".to_owned(),
                false => format!("events after {} were cut before they were projected", attempt.at),
            };
            let link = self.raft.read(|state| state.link_before(first.id));
            let gap = Gap { before: first.id, at: first.at, reason, link };
            let hmac = attempt.reader.row_hmac.gap(&gap);
            (gap, hmac)
        });
        let with_seed = true;
        let (batch, seed) = attempt.reader.rows(events, with_seed);
        let write = Write { seed, gap, ..attempt.transaction(cursor, batch) };
        Box::pin(self.write(attempt, &write)).await?;
        let what = if has_gap { "with a gap" } else { "without a gap" };
        tracing::info!(upto = %write.upto, "history in Postgres was started or reseeded {what}");
        Ok(())
    }

    /// Writes `batch` while reading the next one, which it returns.
    async fn write_and_read_next(&self, attempt: &mut Attempt, batch: Batch) -> Result<Option<Batch>, Fault> {
        let Some((upto, at)) = batch.events.last().map(|last| (last.id, last.at)) else { return Ok(None) };
        if upto.incarnation > attempt.incarnation {
            return Err(HistoryError::new("the incarnation was raised", "the history follows").into());
        }
        let write = attempt.transaction(CursorMove::Forward { from: attempt.at, rebuilt: false }, batch);
        let reader = attempt.reader.clone();
        let writing = async { self.write(attempt, &write).await.map(|()| self.status.committed(upto, at)) };
        let (written, next) = tokio::join!(writing, reader.next(upto));
        written?;
        Ok(next?)
    }

    /// Runs one transaction, and advances the attempt's position.
    async fn write(&self, attempt: &mut Attempt, write: &Write) -> Result<(), Fault> {
        for month in Month::all_of(&write.batch.events) {
            self.make_month(attempt, month).await?;
        }
        if !with_timeout(Box::pin(store::write(&mut attempt.database, write))).await? {
            return Err(HistoryError::new(
                "another node has moved the cursor",
                "nothing was written here; the cursor is read again",
            )
            .into());
        }
        (attempt.at, attempt.link) = (write.upto, write.link);
        self.status.counted().projected(write.batch.events.len());
        Ok(())
    }

    /// Creates the month's partition of the `events` table, unless this attempt has already done so.
    async fn make_month(&self, attempt: &mut Attempt, month: Month) -> Result<(), Fault> {
        if attempt.months.contains(&month) {
            return Ok(());
        }
        if let Err(error) = with_timeout(Box::pin(store::make_month(&mut attempt.database, month))).await {
            if error.as_database_error().is_some() {
                schema::check_ddl_rights(&mut attempt.database, &self.settings).await?;
            }
            return Err(error.into());
        }
        attempt.months.insert(month);
        Ok(())
    }

    /// The periodic work. It updates the cursor's timestamp, and fails if another writer has changed the
    /// cursor. It writes budgets and quotas. And it creates next month's partition early, which leaves weeks
    /// to fix any problem.
    async fn upkeep(&self, attempt: &mut Attempt) -> Result<(), Fault> {
        let (at_incarnation, at_index, at_ordinal) = store::id(attempt.at);
        let touch = statement(sql::TOUCH_CURSOR)
            .bind(store::to_bigint(attempt.incarnation))
            .bind(at_incarnation)
            .bind(at_index)
            .bind(at_ordinal)
            .bind(attempt.link);
        if attempt.database.rows(touch).await?.is_empty() {
            return Err(HistoryError::new("the cursor was changed", "the cursor is read again").into());
        }
        let (quotas, index) = self.raft.read_with_index(|state, index| (QuotaRows::of(state), index));
        if attempt.quotas.as_ref() != Some(&quotas) {
            with_timeout(Box::pin(quotas.write(&mut attempt.database, (attempt.incarnation, index)))).await?;
            attempt.quotas = Some(quotas);
        }
        match self.make_month(attempt, Month::of(id::now()).next()).await {
            Ok(()) => self.status.next_month(None),
            Err(Fault::HistoryError(problem)) => self.status.next_month(Some(problem)),
            Err(Fault::Driver(sqlx::Error::Database(error))) => {
                tracing::debug!(%error, "next month's partition cannot be created yet")
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// What this node's event log says about the cursor's position. [`cursor::begin`] decides from it where to
    /// resume.
    fn facts(&self, attempt: &Attempt) -> Result<LogFacts, EventError> {
        let oldest = self.raft.oldest_event()?.unwrap_or_default();
        let trimmed_upto = self.raft.events_trimmed_upto()?;
        let applied_cursor = *self.raft.applied().borrow() >= attempt.at.index;
        // The outer `Option` says whether the log knows the cursor's event; the inner one is that event's link.
        let link = if trimmed_upto == Some(attempt.at) {
            // The cursor's event was the last one trimmed, so take its link from the state. The state may be
            // ahead of the log on disk and no longer know it; then trust the cursor.
            Some(self.raft.read(|state| state.link_before(oldest)).or(attempt.link))
        } else {
            fork::event_at(&self.raft, attempt.at)?.map(|event| event.link)
        };
        Ok(LogFacts {
            incarnation: attempt.incarnation,
            oldest,
            trimmed_upto,
            age_ms: attempt.age_ms,
            has_cursor: link.is_some(),
            other_link: link.is_some_and(|link| link != attempt.link),
            applied_cursor,
            dropped: self.raft.read(|state| state.history().and_then(|history| history.dropped)),
        })
    }
}

impl Attempt {
    /// Describes the transaction that writes `batch` and moves the cursor to its last event.
    fn transaction(&self, cursor: CursorMove, batch: Batch) -> Write {
        let (upto, link) = batch.events.last().map_or((self.at, self.link), |event| (event.id, event.link));
        Write {
            cluster: self.cluster.clone(),
            incarnation: self.incarnation,
            cursor,
            upto,
            link,
            from_link: self.link,
            seed: None,
            gap: None,
            overlaps: batch.events.first().map(|event| event.id) <= self.newest,
            batch,
        }
    }
}
