//! Event log to Postgres (P27). Level-triggered: whenever the applied index has moved, the log is read on from the
//! cursor; one transaction per page. The compare-and-swap on the cursor makes it exactly once, whoever else believes to
//! lead.

use std::collections::BTreeSet;
use std::time::Duration;

use sqlx::postgres::PgConnection;
use stratavore_model::{EventId, Link, Millis};
use stratavore_raft::{EventError, Handle};

use crate::config::database::Postgresql;
use crate::history::cursor::{self, Begin, CursorRow, LogFacts};
use crate::history::months::Month;
use crate::history::progress::{Pause, Shared};
use crate::history::reader::{Reader, unreadable};
use crate::history::rows::Batch;
use crate::history::seal::{Gap, Seal};
use crate::history::store::{self, CursorMove, Write};
use crate::history::trouble::Trouble;
use crate::history::{History, database};

/// The cursor row is looked at this often although nothing happens, for a wish to rebuild.
const LOOK: Duration = Duration::from_secs(5);

/// What is new waits so long for more: a launch has begun by then and need not share the processor with its history, and
/// one transaction has the events of several. The broker's confirm is due within 50 ms.
const LINGER: Duration = Duration::from_millis(10);

/// A transaction that takes longer has lost its server.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The loop of one term.
pub(crate) struct Projector {
    raft: Handle,
    settings: Postgresql,
    with_messages: bool,
    shared: Shared,
}

/// A connection and where it stands.
struct Attempt {
    connection: PgConnection,
    months: BTreeSet<Month>,
    cluster: String,
    incarnation: u64,
    at: EventId,
    /// Of that event.
    link: Option<Link>,
    /// The newest row of `events` when the attempt began: up to it there may be rows already.
    newest: Option<EventId>,
    reader: Reader,
}

/// How the next transaction begins an attempt.
struct Opening {
    cursor: CursorMove,
    after: Option<EventId>,
    seed: bool,
    gap: bool,
}

impl Projector {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            raft,
            settings: history.settings.postgresql.clone(),
            with_messages: history.settings.rabbitmq.is_configured(),
            shared: history.shared.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut pause = Pause::default();
        loop {
            match self.attempt(&mut pause).await {
                Ok(never) => match never {},
                Err(trouble) => self.shared.projector_is_held(trouble),
            }
            pause.wait().await;
        }
    }

    /// Connects, finds the place, and follows.
    async fn attempt(&self, pause: &mut Pause) -> Result<std::convert::Infallible, Trouble> {
        let mut connection = database::connect(&self.settings).await?;
        database::migrate(&mut connection, &self.settings).await?;
        let mut attempt = self.begin(connection).await?;
        pause.reset();
        let mut applied = self.raft.applied();
        let mut looked = tokio::time::Instant::now();
        let mut next = None;
        loop {
            if next.is_none() {
                applied.mark_unchanged();
                next = attempt.reader.next(attempt.at).await?;
            }
            if let Some(batch) = next {
                next = self.forward(&mut attempt, batch).await?;
                continue;
            }
            tokio::select! {
                // The sender lives as long as the node.
                changed = applied.changed() => {
                    tokio::time::sleep(if changed.is_ok() { LINGER } else { LOOK }).await;
                }
                () = tokio::time::sleep_until(looked + LOOK) => {
                    self.look(&mut attempt).await?;
                    looked = tokio::time::Instant::now();
                }
            }
        }
    }

    /// Finds where to go on, and writes what has to be written first.
    async fn begin(&self, mut connection: PgConnection) -> Result<Attempt, Trouble> {
        let rows = self.ask(store::cursors(&mut connection)).await?;
        let (cluster, incarnation, seal) = self.raft.read(|state| {
            let id = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (id, state.incarnation(), Seal::of(state))
        });
        let row = cursor::active(&rows);
        let facts = self.facts(row, incarnation)?;
        let begin = cursor::begin(&rows, &cluster, &facts);
        let at = row.map_or(EventId { incarnation, index: 0, ordinal: 0 }, |row| row.at);
        let link = row.and_then(|row| row.link);
        let newest = self.ask(store::newest(&mut connection)).await?;
        let months = BTreeSet::new();
        let reader = Reader { raft: self.raft.clone(), with_messages: self.with_messages, seal };
        let mut attempt = Attempt { connection, months, cluster, incarnation, at, link, newest, reader };
        let opening = match (begin, row) {
            (Begin::Resume, Some(_)) => {
                self.resumed(at);
                return Ok(attempt);
            }
            (Begin::Stop(trouble), _) => return Err(trouble),
            (Begin::Wait, _) => {
                return Err(Trouble::new("this node has not applied what is projected yet", "wait a moment"));
            }
            (opening, row) => opening_of(&opening, row, &facts),
        };
        self.open(&mut attempt, opening).await?;
        Ok(attempt)
    }

    /// The first transaction of a history, an incarnation, or a rebuild.
    async fn open(&self, attempt: &mut Attempt, opening: Opening) -> Result<(), Trouble> {
        let events = attempt.reader.page(opening.after)?;
        let first = events.first().map(|event| (event.id, event.at));
        let (upto, link) = events.last().map_or((attempt.at, attempt.link), |event| (event.id, event.link));
        let at = events.last().map_or(Millis(0), |event| event.at);
        let (batch, seed) = attempt.reader.rows(events, opening.seed);
        let gap = first.filter(|_| opening.gap).map(|(before, at)| {
            let reason = match &opening.cursor {
                CursorMove::Forward { from, .. } | CursorMove::Branch { from, .. } => {
                    format!("events after {from} were cut before they were projected")
                }
                CursorMove::First => "earlier events were cut before history was switched on".to_owned(),
            };
            let link = self.raft.read(|state| state.link_before(before));
            let gap = Gap { before, at, reason, link };
            let hmac = attempt.reader.seal.gap(&gap);
            (gap, hmac)
        });
        let what = if opening.gap { "with a gap" } else { "without a gap" };
        tracing::info!(%upto, "history in Postgres begins or is seeded again, {what}");
        let write = Write {
            cluster: attempt.cluster.clone(),
            incarnation: attempt.incarnation,
            cursor: opening.cursor,
            upto,
            link,
            from_link: attempt.link,
            seed,
            gap,
            overlaps: attempt.overlaps(&batch),
            batch,
        };
        self.write(attempt, &write, at).await
    }

    /// Writes what was read, and reads on meanwhile.
    async fn forward(&self, attempt: &mut Attempt, batch: Batch) -> Result<Option<Batch>, Trouble> {
        let Some(last) = batch.events.last() else { return Ok(None) };
        let (upto, at, link) = (last.id, last.at, last.link);
        if upto.incarnation > attempt.incarnation {
            return Err(Trouble::new("the incarnation was raised", "the history follows"));
        }
        let write = Write {
            cluster: attempt.cluster.clone(),
            incarnation: attempt.incarnation,
            cursor: CursorMove::Forward { from: attempt.at, rebuilt: false },
            upto,
            link,
            from_link: attempt.link,
            seed: None,
            gap: None,
            overlaps: attempt.overlaps(&batch),
            batch,
        };
        let reader = attempt.reader.clone();
        let (written, next) = tokio::join!(self.write(attempt, &write, at), reader.next(upto));
        written?;
        next
    }

    async fn write(&self, attempt: &mut Attempt, write: &Write, at: Millis) -> Result<(), Trouble> {
        let gap = write.gap.as_ref().map(|(gap, _)| Month::of(gap.at));
        for month in Month::all_of(&write.batch.events).into_iter().chain(gap) {
            if !attempt.months.contains(&month) {
                self.ask(store::make_month(&mut attempt.connection, month)).await?;
                attempt.months.insert(month);
            }
        }
        if !self.ask(store::write(&mut attempt.connection, write)).await? {
            return Err(Trouble::new(
                "another node has moved the cursor",
                "nothing was written here; the place is looked up again",
            ));
        }
        (attempt.at, attempt.link) = (write.upto, write.link);
        self.shared.committed(write.upto, at);
        self.shared.counted().projected(write.batch.events.len());
        Ok(())
    }

    /// Whether somebody asked for new tables: then the attempt begins again.
    async fn look(&self, attempt: &mut Attempt) -> Result<(), Trouble> {
        let rows = self.ask(store::cursors(&mut attempt.connection)).await?;
        match cursor::active(&rows) {
            Some(row) if (row.at, row.link) == (attempt.at, attempt.link) && !row.rebuild_requested => Ok(()),
            _ => Err(Trouble::new("the cursor was changed", "the place is looked up again")),
        }
    }

    fn facts(&self, row: Option<&CursorRow>, incarnation: u64) -> Result<LogFacts, Trouble> {
        let read = |after, limit| match self.raft.events_after(after, limit) {
            Ok(events) => Ok(events),
            // What is asked for is older than what is kept.
            Err(EventError::Trimmed { .. }) => Ok(Vec::new()),
            Err(error) => Err(unreadable(&error)),
        };
        let oldest = self.raft.oldest_event().map_err(|error| unreadable(&error))?.unwrap_or_default();
        let mut facts = LogFacts {
            incarnation,
            oldest,
            cut_upto: self.raft.events_cut_upto().map_err(|error| unreadable(&error))?,
            shared: EventId::default(),
            has_cursor: false,
            other_link: false,
            applied_cursor: true,
            dropped: self.raft.read(|state| state.history().and_then(|history| history.dropped)),
        };
        let Some(row) = row else { return Ok(facts) };
        facts.shared = self.shared_with(row.incarnation)?;
        facts.applied_cursor = *self.raft.applied().borrow() >= row.at.index;
        let link = if facts.cut_upto == Some(row.at) {
            // The state may be ahead of the log on disk, and then says nothing about this place.
            Some(self.raft.read(|state| state.link_before(oldest)).or(row.link))
        } else {
            let found = read(Some(row.at.previous()), 1)?.pop();
            found.filter(|event| event.id == row.at).map(|event| event.link)
        };
        facts.has_cursor = link.is_some();
        facts.other_link = link.is_some_and(|link| link != row.link);
        Ok(facts)
    }

    /// The newest event that this history has of an incarnation or of those before it.
    fn shared_with(&self, incarnation: u64) -> Result<EventId, Trouble> {
        let end = EventId { incarnation, index: u64::MAX, ordinal: u32::MAX };
        let newest = self.raft.newest_event_upto(end).map_err(|error| unreadable(&error))?;
        // When even later ones were cut, the entry that raised the incarnation is the nearest that is known.
        let raised = || self.raft.read(|state| state.cluster().map_or(0, |cluster| cluster.raised_at_index));
        Ok(newest.unwrap_or_else(|| EventId { index: raised().saturating_sub(1), ..end }))
    }

    fn resumed(&self, at: EventId) {
        let event = self.raft.events_after(Some(at.previous()), 1).ok();
        let time = event.and_then(|events| events.first().map(|event| event.at));
        // Without the event nothing is known of its age, and nothing is cut by age.
        self.shared.committed(at, time.unwrap_or(Millis(0)));
    }

    /// Waits for the server, within bounds.
    async fn ask<T>(&self, asking: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Trouble> {
        match tokio::time::timeout(WRITE_TIMEOUT, asking).await {
            Ok(answer) => answer.map_err(|error| database::explain(&error, &self.settings)),
            Err(_) => Err(Trouble::new(
                "Postgres does not answer",
                "see the server; the cluster runs on and catches up later",
            )),
        }
    }
}

impl Attempt {
    fn overlaps(&self, batch: &Batch) -> bool {
        batch.events.first().map(|event| event.id) <= self.newest
    }
}

fn opening_of(begin: &Begin, row: Option<&CursorRow>, facts: &LogFacts) -> Opening {
    match (begin, row) {
        (Begin::NewIncarnation { shared, after, gap }, Some(row)) => {
            let cursor =
                CursorMove::Branch { old_incarnation: row.incarnation, from: row.at, shared: *shared };
            Opening { cursor, after: *after, seed: true, gap: *gap }
        }
        (Begin::Rebuild { gap }, Some(row)) => {
            let cursor = CursorMove::Forward { from: row.at, rebuilt: true };
            Opening { cursor, after: (!gap).then_some(row.at), seed: true, gap: *gap }
        }
        _ => Opening { cursor: CursorMove::First, after: None, seed: true, gap: facts.cut_upto.is_some() },
    }
}
