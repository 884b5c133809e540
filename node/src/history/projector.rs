//! Projects the event log into Postgres (P27). Level-triggered: whenever the applied index has moved, reading continues from the cursor,
//! with one transaction per page. The compare-and-swap on the cursor makes it exactly once, even if another node thinks that it leads.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::command::REVISED_SINCE;
use stratavore_model::{EventId, Link, Millis};
use stratavore_raft::{EventError, Handle};
use tokio::time::Instant;

use crate::config::database::Postgresql;
use crate::convert::id;
use crate::history::cursor::{self, Begin, CursorRow, LogFacts};
use crate::history::database::{Database, Fault, bounded, statement};
use crate::history::error::HistoryError;
use crate::history::fork::{self, Fork};
use crate::history::months::Month;
use crate::history::progress::{Pause, Shared};
use crate::history::quotas::QuotaRows;
use crate::history::reader::Reader;
use crate::history::row_hmac::{Gap, RowHmac};
use crate::history::rows::Batch;
use crate::history::store::{self, CursorMove, Write};
use crate::history::{History, outbox, outbox_table, schema, sql};

/// The cursor row is touched this often even when nothing happens.
const LOOK: Duration = Duration::from_secs(5);

/// New events wait this long for more: a launch has begun by then and need not share the processor with its history, and one transaction
/// has the events of several. The broker's confirm is due within 50 ms.
const LINGER: Duration = Duration::from_millis(10);

/// The loop of one term.
pub(crate) struct Projector {
    raft: Handle,
    settings: Postgresql,
    history: History,
    shared: Shared,
}

/// A connection and its position.
pub(crate) struct Attempt {
    database: Database,
    /// As they were when the attempt began.
    cursors: Vec<CursorRow>,
    /// The age of this incarnation, just before those were read.
    age_ms: u64,
    months: BTreeSet<Month>,
    cluster: String,
    incarnation: u64,
    at: EventId,
    /// Of that event.
    link: Option<Link>,
    /// The newest row of `events` when the attempt began: up to it there may be rows already.
    newest: Option<EventId>,
    reader: Reader,
    /// As they were last written.
    quotas: Option<QuotaRows>,
}

impl Projector {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            raft,
            settings: history.settings.postgresql.clone(),
            history: history.clone(),
            shared: history.shared.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut pause = Pause::default();
        loop {
            let Err(fault) = Box::pin(self.follow(&mut pause)).await;
            self.shared.projector_is_held(fault.explain(&self.settings));
            pause.wait().await;
        }
    }

    /// Connects, finds the position, and follows the log.
    async fn follow(&self, pause: &mut Pause) -> Result<std::convert::Infallible, Fault> {
        let mut attempt = self.connect().await?;
        self.begin(&mut attempt).await?;
        // Without the event its age is unknown, and nothing is trimmed by age.
        let time = fork::event_at(&self.raft, attempt.at)?.map_or(Millis(0), |event| event.at);
        self.shared.committed(attempt.at, time);
        let mut applied = self.raft.applied();
        let mut looked = Instant::now();
        let mut next = None;
        loop {
            if looked.elapsed() >= LOOK {
                self.look(&mut attempt).await?;
                looked = Instant::now();
            }
            if next.is_none() {
                applied.mark_unchanged();
                next = attempt.reader.next(attempt.at).await?;
            }
            let is_idle = next.is_none();
            if let Some(batch) = next.take() {
                next = self.forward(&mut attempt, batch).await?;
            }
            // Only now: a server that takes connections may still refuse every write.
            pause.reset();
            self.shared.projector_is_free();
            if is_idle && let Ok(changed) = tokio::time::timeout_at(looked + LOOK, applied.changed()).await {
                // The sender lives as long as the node.
                tokio::time::sleep(if changed.is_ok() { LINGER } else { LOOK }).await;
            }
        }
    }

    /// Connects, creates the tables, and reads the cursor.
    pub(crate) async fn connect(&self) -> Result<Attempt, Fault> {
        let mut database = Database::connect(&self.settings).await?;
        let (cluster, incarnation, seal, is_revised) = self.raft.read(|state| {
            let id = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (id, state.incarnation(), RowHmac::of(state), state.is_at(REVISED_SINCE))
        });
        let wanted = if is_revised { schema::NEWEST } else { schema::OF_FIRST_RELEASE };
        Box::pin(schema::migrate(&mut database, &self.settings, wanted)).await?;
        let start = EventId { incarnation, index: 0, ordinal: 0 };
        let first = self.raft.events_after(Some(start), 1).ok().and_then(|mut events| events.pop());
        let age_ms = first.map_or(u64::MAX, |event| id::now().since(event.at));
        let cursors = store::cursors(&mut database).await?;
        let (at, link) = cursor::active(&cursors).map_or((start, None), |row| (row.at, row.link));
        let newest = store::newest(&mut database).await?;
        let reader = Reader { raft: self.raft.clone(), messages_after: None, seal };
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

    /// Finds where to resume, and writes what has to be written first.
    async fn begin(&self, attempt: &mut Attempt) -> Result<(), Fault> {
        let facts = self.facts(attempt)?;
        let opening = match cursor::begin(&attempt.cursors, &attempt.cluster, &facts) {
            Begin::Stop(problem) => return Err(problem.into()),
            Begin::TakeOver => {
                let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
                return self.take_over(attempt, fork, &facts).await;
            }
            Begin::Resume => None,
            Begin::First => Some((CursorMove::First, facts.cut_upto.is_some())),
            Begin::Rebuild { gap } => Some((CursorMove::Forward { from: attempt.at, rebuilt: true }, gap)),
        };
        let switched_on = self.catch_up_messages(attempt).await?;
        if let Some((cursor, gap)) = opening {
            self.open(attempt, cursor, gap).await?;
        }
        if let Some(after) = switched_on
            && let Some(event) = fork::event_at(&self.raft, after)?
        {
            bounded(outbox_table::begin_after(&mut attempt.database, &event)).await?;
        }
        Ok(())
    }

    /// `history rebuild`, on any node that has applied what the attempt's cursor may name.
    pub(crate) async fn rebuild(&self, mut attempt: Attempt, take_over: bool) -> Result<(), Fault> {
        cursor::check_cluster(&attempt.cursors, &attempt.cluster)?;
        let facts = self.facts(&attempt)?;
        let row = cursor::active(&attempt.cursors).ok_or_else(|| {
            HistoryError::new("Postgres has no history of this cluster yet", "wait for the first projection")
        })?;
        if cursor::is_ours(row, &facts) {
            attempt
                .database
                .rows(statement(sql::REQUEST_REBUILD).bind(store::number(row.incarnation)))
                .await?;
            return Ok(());
        }
        let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
        if !take_over && (fork.displaces || row.incarnation != attempt.incarnation) {
            return Err(HistoryError::stalled(
                "the database is held by another copy of this cluster",
                cursor::TAKE_OVER,
            )
            .into());
        }
        self.take_over(&mut attempt, fork, &facts).await
    }

    /// The first events after the fork go into the same transaction, so the other copy cannot take the cursor for its own.
    async fn take_over(&self, attempt: &mut Attempt, fork: Fork, facts: &LogFacts) -> Result<(), Fault> {
        if fork.displaces {
            Box::pin(schema::migrate(&mut attempt.database, &self.settings, schema::NEWEST)).await?;
        }
        (attempt.at, attempt.link) = fork.shared;
        self.catch_up_messages(attempt).await?;
        // Later rows of the outbox are the other branch's.
        attempt.reader.messages_after = attempt.reader.messages_after.min(Some(attempt.at));
        let gap = facts.is_cut_behind(attempt.at);
        self.open(attempt, CursorMove::TakeOver(fork), gap).await
    }

    /// P28: the newest row of the outbox says how far messages were created, so those that a leader without a broker left out are
    /// created now. Without any row, messaging is new: returns the event after which it begins.
    async fn catch_up_messages(&self, attempt: &mut Attempt) -> Result<Option<EventId>, Fault> {
        if !self.history.settings.rabbitmq.is_configured() {
            return Ok(None);
        }
        let newest = outbox_table::newest(&mut attempt.database).await?;
        let after = match newest {
            Some(newest) => newest,
            None if attempt.cursors.is_empty() => {
                outbox::first_wanted(&self.history.relay_cursor(&self.raft))
            }
            None => self.history.before_messaging(&self.raft).min(attempt.at),
        };
        outbox_table::backfill(&mut attempt.database, after, attempt.at).await?;
        attempt.reader.messages_after = Some(after);
        Ok(newest.is_none().then_some(after))
    }

    /// The first transaction of a history, a takeover, or a rebuild.
    async fn open(&self, attempt: &mut Attempt, cursor: CursorMove, has_gap: bool) -> Result<(), Fault> {
        let is_first = cursor == CursorMove::First;
        let events = attempt.reader.page((!has_gap && !is_first).then_some(attempt.at))?;
        let gap = events.first().filter(|_| has_gap).map(|first| {
            let reason = match is_first {
                true => "earlier events were cut before history was switched on".to_owned(),
                false => format!("events after {} were cut before they were projected", attempt.at),
            };
            let link = self.raft.read(|state| state.link_before(first.id));
            let gap = Gap { before: first.id, at: first.at, reason, link };
            let hmac = attempt.reader.seal.gap(&gap);
            (gap, hmac)
        });
        let (batch, seed) = attempt.reader.rows(events, true);
        let write = Write { seed, gap, ..attempt.transaction(cursor, batch) };
        Box::pin(self.write(attempt, &write)).await?;
        let what = if has_gap { "with a gap" } else { "without a gap" };
        tracing::info!(upto = %write.upto, "history in Postgres begins or is seeded again, {what}");
        Ok(())
    }

    /// Writes what was read, and reads on meanwhile.
    async fn forward(&self, attempt: &mut Attempt, batch: Batch) -> Result<Option<Batch>, Fault> {
        let Some((upto, at)) = batch.events.last().map(|last| (last.id, last.at)) else { return Ok(None) };
        if upto.incarnation > attempt.incarnation {
            return Err(HistoryError::new("the incarnation was raised", "the history follows").into());
        }
        let write = attempt.transaction(CursorMove::Forward { from: attempt.at, rebuilt: false }, batch);
        let reader = attempt.reader.clone();
        let writing = async { self.write(attempt, &write).await.map(|()| self.shared.committed(upto, at)) };
        let (written, next) = tokio::join!(writing, reader.next(upto));
        written?;
        Ok(next?)
    }

    async fn write(&self, attempt: &mut Attempt, write: &Write) -> Result<(), Fault> {
        for month in Month::all_of(&write.batch.events) {
            self.make_month(attempt, month).await?;
        }
        if !bounded(Box::pin(store::write(&mut attempt.database, write))).await? {
            return Err(HistoryError::new(
                "another node has moved the cursor",
                "nothing was written here; the cursor is read again",
            )
            .into());
        }
        (attempt.at, attempt.link) = (write.upto, write.link);
        self.shared.counted().projected(write.batch.events.len());
        Ok(())
    }

    async fn make_month(&self, attempt: &mut Attempt, month: Month) -> Result<(), Fault> {
        if attempt.months.contains(&month) {
            return Ok(());
        }
        if let Err(error) = bounded(Box::pin(store::make_month(&mut attempt.database, month))).await {
            if error.as_database_error().is_some() {
                schema::may_change(&mut attempt.database, &self.settings).await?;
            }
            return Err(error.into());
        }
        attempt.months.insert(month);
        Ok(())
    }

    /// Touches the cursor; if another writer has changed it, the attempt restarts. Writes budgets and quotas. Creates the next month's
    /// partition in advance, which leaves weeks to fix any obstacle.
    async fn look(&self, attempt: &mut Attempt) -> Result<(), Fault> {
        let at = store::id(attempt.at);
        let touch = statement(sql::TOUCH_CURSOR)
            .bind(store::number(attempt.incarnation))
            .bind(at.0)
            .bind(at.1)
            .bind(at.2)
            .bind(attempt.link);
        if attempt.database.rows(touch).await?.is_empty() {
            return Err(HistoryError::new("the cursor was changed", "the cursor is read again").into());
        }
        let (quotas, index) = self.raft.read_with_index(|state, index| (QuotaRows::of(state), index));
        if attempt.quotas.as_ref() != Some(&quotas) {
            bounded(Box::pin(quotas.write(&mut attempt.database, (attempt.incarnation, index)))).await?;
            attempt.quotas = Some(quotas);
        }
        match self.make_month(attempt, Month::of(id::now()).next()).await {
            Ok(()) => self.shared.next_month(None),
            Err(Fault::HistoryError(problem)) => self.shared.next_month(Some(problem)),
            Err(Fault::Driver(sqlx::Error::Database(error))) => {
                tracing::debug!(%error, "next month's partition cannot be created yet")
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    fn facts(&self, attempt: &Attempt) -> Result<LogFacts, EventError> {
        let oldest = self.raft.oldest_event()?.unwrap_or_default();
        let cut_upto = self.raft.events_cut_upto()?;
        let applied_cursor = *self.raft.applied().borrow() >= attempt.at.index;
        let link = if cut_upto == Some(attempt.at) {
            // The state may be ahead of the log on disk, and then says nothing about this position.
            Some(self.raft.read(|state| state.link_before(oldest)).or(attempt.link))
        } else {
            fork::event_at(&self.raft, attempt.at)?.map(|event| event.link)
        };
        Ok(LogFacts {
            incarnation: attempt.incarnation,
            oldest,
            cut_upto,
            age_ms: attempt.age_ms,
            has_cursor: link.is_some(),
            other_link: link.is_some_and(|link| link != attempt.link),
            applied_cursor,
            dropped: self.raft.read(|state| state.history().and_then(|history| history.dropped)),
        })
    }
}

impl Attempt {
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
