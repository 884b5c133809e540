//! The *projector* is the Raft leader's task that copies the cluster's event log to Postgres, one batch of events per transaction
//! (rule P27 in docs/internals/protocol.md). Each transaction also moves the *cursor*, the row that names the last copied event, by
//! compare-and-swap. Every event is therefore written exactly once, even if another node believes that it is the leader.
//!
//! A *seed* is a set of rows for the whole replicated state, with which the tables are filled or refilled.
//!
//! Restoring a cluster from a backup raises its incarnation. The restored cluster and the original are two copies of one cluster,
//! and their histories diverge at the *fork*, the last event that they share. The restored cluster's projector *takes over* the
//! database: it continues from the fork with its own events. The original's events after the fork stay in the database. If their
//! ids might collide with the restored cluster's, their rows are *displaced*: moved from the `events` table to
//! `displaced_events`.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::{EventId, Link, Millis};
use stratavore_raft::{EventError, Handle};
use stratavore_settings::backoff::Backoff;
use tokio::time::Instant;

use crate::config::database::Postgresql;
use crate::convert::id;
use crate::history::cursor::{self, CursorRow, LogFacts, StartDecision};
use crate::history::database::{Database, OperationError, statement, with_timeout};
use crate::history::error::HistoryError;
use crate::history::fork::{self, Fork};
use crate::history::months::Month;
use crate::history::progress::{ExportStatus, RECONNECT_BACKOFF};
use crate::history::quotas::QuotaRows;
use crate::history::reader::Reader;
use crate::history::row_hmac::{Gap, RowHmac};
use crate::history::rows::Batch;
use crate::history::store::{self, CursorMove, Write};
use crate::history::{History, outbox, outbox_table, schema, sql};

/// How often [`Projector::do_upkeep`] runs.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// How long new events wait before they are written. The delay batches them, and keeps the writing from competing with the
/// request that caused them. It is short because an event's message should reach the broker within 50 ms.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// The projector task. It runs for as long as this node is the leader.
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
    /// The cursor rows at the start of the attempt. Each incarnation that has used the database has a row, but only one is
    /// active.
    cursors: Vec<CursorRow>,
    /// The time since this incarnation began, measured just before `cursors` was read.
    incarnation_age_ms: u64,
    /// The months whose partition of the `events` table is known to exist.
    partitioned_months: BTreeSet<Month>,
    cluster_id: String,
    incarnation: u64,
    /// The event that the cursor names, which is the last event written.
    cursor_event: EventId,
    /// The link of `cursor_event`.
    cursor_link: Option<Link>,
    /// The newest event in the `events` table at the start of the attempt. Events up to this id might already have rows.
    newest_stored_event: Option<EventId>,
    /// Reads the cluster's event log, and turns events into rows.
    reader: Reader,
    /// The budget and quota rows that were last written.
    written_quotas: Option<QuotaRows>,
}

impl Projector {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            raft,
            settings: history.settings.postgresql.clone(),
            history: history.clone(),
            status: history.export_status.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            let Err(error) = Box::pin(self.run_attempt(&mut backoff)).await;
            self.status.set_projector_problem(error.explain(&self.settings));
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    /// Connects, decides where to resume, and then copies new events until an error occurs.
    async fn run_attempt(&self, backoff: &mut Backoff) -> Result<std::convert::Infallible, OperationError> {
        let mut attempt = self.connect().await?;
        self.prepare_database(&mut attempt).await?;
        // Report the cursor's event and its timestamp to the rest of the node. Events are trimmed after a retention period, and
        // the node extends that period back to this timestamp, so that events not yet copied are kept. If the cursor's event is
        // already trimmed, its timestamp is unknown. Report 0 in that case, so that no event expires.
        let time = fork::event_at(&self.raft, attempt.cursor_event)?.map_or(Millis(0), |event| event.at);
        self.status.record_commit(attempt.cursor_event, time);
        let mut applied_index = self.raft.subscribe_to_applied_index();
        let mut last_upkeep = Instant::now();
        let mut next_batch = None;
        loop {
            if last_upkeep.elapsed() >= UPKEEP_INTERVAL {
                self.do_upkeep(&mut attempt).await?;
                last_upkeep = Instant::now();
            }
            if next_batch.is_none() {
                applied_index.mark_unchanged();
                next_batch = attempt.reader.next_batch(attempt.cursor_event).await?;
            }
            let is_idle = next_batch.is_none();
            if let Some(batch) = next_batch.take() {
                next_batch = self.write_and_read_next(&mut attempt, batch).await?;
            }
            // Reset the back-off only here, since a server that accepts connections may still refuse every write.
            backoff.reset();
            self.status.clear_projector_problem();
            if is_idle
                && let Ok(changed) =
                    tokio::time::timeout_at(last_upkeep + UPKEEP_INTERVAL, applied_index.changed()).await
            {
                // `changed` is an error only while the node is shutting down. The longer sleep then avoids a busy loop.
                tokio::time::sleep(if changed.is_ok() { BATCH_DELAY } else { UPKEEP_INTERVAL }).await;
            }
        }
    }

    /// Connects, creates the tables, and reads the cursor.
    pub(crate) async fn connect(&self) -> Result<Attempt, OperationError> {
        let mut database = Database::connect(self.history.permit()?, &self.settings).await?;
        let (cluster_id, incarnation, row_hmac) = self.raft.read(|state| {
            let id = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (id, state.incarnation(), RowHmac::from_state(state))
        });
        Box::pin(schema::migrate(&mut database, &self.settings)).await?;
        let incarnation_start = EventId { incarnation, index: 0, ordinal: 0 };
        let first_event =
            self.raft.events_after(Some(incarnation_start), 1).ok().and_then(|mut events| events.pop());
        let incarnation_age_ms = first_event.map_or(u64::MAX, |event| id::now().since(event.at));
        let cursors = store::read_cursors(&mut database).await?;
        let (cursor_event, cursor_link) =
            cursor::active_row(&cursors).map_or((incarnation_start, None), |row| (row.last_event, row.link));
        let newest_stored_event = store::read_newest_event_id(&mut database).await?;
        // The reader builds outbox messages only for the events after `messages_after`, which `backfill_outbox` sets later.
        // `row_hmac` signs the rows, so that tampering in Postgres can be detected.
        let reader = Reader { raft: self.raft.clone(), messages_after: None, row_hmac };
        Ok(Attempt {
            database,
            cursors,
            incarnation_age_ms,
            partitioned_months: BTreeSet::new(),
            cluster_id,
            incarnation,
            cursor_event,
            cursor_link,
            newest_stored_event,
            reader,
            written_quotas: None,
        })
    }

    /// Decides where to resume, and first seeds or takes over the database if that is needed.
    async fn prepare_database(&self, attempt: &mut Attempt) -> Result<(), OperationError> {
        let facts = self.log_facts(attempt)?;
        // `opening` is `Some` if the tables need a seed (see `write_opening`). It holds how the cursor moves, and whether there
        // is a gap, which means that events were trimmed before they were copied.
        let opening = match cursor::decide_start(&attempt.cursors, &attempt.cluster_id, &facts) {
            StartDecision::Stop(problem) => return Err(problem.into()),
            StartDecision::TakeOver => {
                let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
                return self.take_over(attempt, fork, &facts).await;
            }
            StartDecision::Resume => None,
            StartDecision::Initialize => Some((CursorMove::First, facts.trimmed_upto.is_some())),
            StartDecision::Rebuild { gap } => {
                Some((CursorMove::Forward { from: attempt.cursor_event, rebuilt: true }, gap))
            }
        };
        let publish_after = self.backfill_outbox(attempt).await?;
        if let Some((cursor_move, has_gap)) = opening {
            self.write_opening(attempt, cursor_move, has_gap).await?;
        }
        if let Some(after) = publish_after
            && let Some(event) = fork::event_at(&self.raft, after)?
        {
            with_timeout(outbox_table::start_publishing_after(&mut attempt.database, &event)).await?;
        }
        Ok(())
    }

    /// Implements `stratavore history rebuild`. If this cluster wrote the cursor, the function asks the leader's projector to
    /// refill the tables. Otherwise the function takes over the database, which in some cases requires `--take-over`
    /// (`allows_takeover`).
    ///
    /// Any node can call this, but a lagging node would mistake its leader's cursor for that of another copy of the cluster. So
    /// the node must catch up with the leader between [`Self::connect`], which reads the cursors, and this call.
    pub(crate) async fn rebuild(
        &self,
        mut attempt: Attempt,
        allows_takeover: bool,
    ) -> Result<(), OperationError> {
        cursor::check_cluster(&attempt.cursors, &attempt.cluster_id)?;
        let facts = self.log_facts(&attempt)?;
        let row = cursor::active_row(&attempt.cursors).ok_or_else(|| {
            HistoryError::new(
                "Postgres has no history of this cluster yet",
                "wait until the first events have been copied",
            )
        })?;
        if cursor::is_ours(row, &facts) {
            attempt
                .database
                .fetch_rows(statement(sql::REQUEST_REBUILD).bind(store::to_bigint(row.incarnation)))
                .await?;
            return Ok(());
        }
        let fork = Fork::find(&mut attempt.database, &self.raft, &attempt.cursors).await?;
        // Require `--take-over` if the other copy's rows would be displaced, or if the cursor belongs to another incarnation.
        if !allows_takeover && (fork.must_displace_rows || row.incarnation != attempt.incarnation) {
            return Err(HistoryError::needing_operator(
                "the database is in use by another copy of this cluster",
                cursor::TAKE_OVER_ADVICE,
            )
            .into());
        }
        self.take_over(&mut attempt, fork, &facts).await
    }

    /// Takes over the database. The transaction that writes the new cursor also writes this cluster's first events after the
    /// fork. Otherwise the cursor would name the fork, which both copies of the cluster have, and the other copy could mistake
    /// the cursor for its own.
    async fn take_over(
        &self,
        attempt: &mut Attempt,
        fork: Fork,
        facts: &LogFacts,
    ) -> Result<(), OperationError> {
        // Continue from the last event that both histories share.
        (attempt.cursor_event, attempt.cursor_link) = fork.shared;
        self.backfill_outbox(attempt).await?;
        // Outbox rows after the fork belong to the other copy's events, so this cluster's events after the fork still need
        // messages.
        attempt.reader.messages_after = attempt.reader.messages_after.min(Some(attempt.cursor_event));
        let has_gap = facts.is_trimmed_after(attempt.cursor_event);
        self.write_opening(attempt, CursorMove::TakeOver(fork), has_gap).await
    }

    /// Creates the outbox rows for events that were copied to Postgres while no broker was configured (rule P28). An empty outbox
    /// means that publishing to the broker is being switched on. Only in that case is the result `Some`: the event after which
    /// publishing starts.
    async fn backfill_outbox(&self, attempt: &mut Attempt) -> Result<Option<EventId>, OperationError> {
        if !self.history.settings.rabbitmq.is_configured() {
            return Ok(None);
        }
        let newest_message = outbox_table::read_newest_id(&mut attempt.database).await?;
        let after = match newest_message {
            Some(newest_message) => newest_message,
            None if attempt.cursors.is_empty() => {
                // The database is new. Before Postgres was configured, any messages were published straight from the event log.
                // `relay_cursor` records how far that got. Continue from there.
                outbox::resume_position(&self.history.relay_cursor(&self.raft))
            }
            None => self.history.publishing_start(&self.raft).min(attempt.cursor_event),
        };
        outbox_table::backfill(&mut attempt.database, after, attempt.cursor_event).await?;
        attempt.reader.messages_after = Some(after);
        Ok(newest_message.is_none().then_some(after))
    }

    /// Writes the *opening* transaction: the first one in an empty database, in a takeover or in a rebuild. It contains the seed
    /// and the first events. If `has_gap` is set, it also contains a row that records that events were lost.
    async fn write_opening(
        &self,
        attempt: &mut Attempt,
        cursor_move: CursorMove,
        has_gap: bool,
    ) -> Result<(), OperationError> {
        let is_empty_database = cursor_move == CursorMove::First;
        // `None` reads from the oldest event that the log still has.
        let events =
            attempt.reader.read_page((!has_gap && !is_empty_database).then_some(attempt.cursor_event))?;
        let gap = events.first().filter(|_| has_gap).map(|first| {
            let reason = match is_empty_database {
                true => "earlier events were deleted before history was switched on".to_owned(),
                false => format!(
                    "events after {} were deleted before they were copied to Postgres",
                    attempt.cursor_event
                ),
            };
            let link = self.raft.read(|state| state.link_before(first.id));
            let gap = Gap { next_event: first.id, at: first.at, reason, link };
            let hmac = attempt.reader.row_hmac.compute_for_gap(&gap);
            (gap, hmac)
        });
        let with_seed = true;
        let (batch, seed) = attempt.reader.build_batch(events, with_seed);
        let write = Write { seed, gap, ..attempt.build_transaction(cursor_move, batch) };
        Box::pin(self.commit(attempt, &write)).await?;
        let what = if has_gap { "with a gap" } else { "without a gap" };
        tracing::info!(upto = %write.upto, "history in Postgres was started or reseeded {what}");
        Ok(())
    }

    /// Writes `batch` while reading the next one, which it returns.
    async fn write_and_read_next(
        &self,
        attempt: &mut Attempt,
        batch: Batch,
    ) -> Result<Option<Batch>, OperationError> {
        let Some((upto, upto_time)) = batch.events.last().map(|last| (last.id, last.at)) else {
            return Ok(None);
        };
        if upto.incarnation > attempt.incarnation {
            return Err(HistoryError::new(
                "the cluster has a new incarnation",
                "wait: copying restarts with the new incarnation",
            )
            .into());
        }
        let write = attempt
            .build_transaction(CursorMove::Forward { from: attempt.cursor_event, rebuilt: false }, batch);
        let reader = attempt.reader.clone();
        let writing =
            async { self.commit(attempt, &write).await.map(|()| self.status.record_commit(upto, upto_time)) };
        let (written, next) = tokio::join!(writing, reader.next_batch(upto));
        written?;
        Ok(next?)
    }

    /// Runs one transaction, and advances the attempt's `cursor_event`.
    async fn commit(&self, attempt: &mut Attempt, write: &Write) -> Result<(), OperationError> {
        for month in Month::distinct_for_events(&write.batch.events) {
            self.ensure_partition(attempt, month).await?;
        }
        if !with_timeout(Box::pin(store::run_transaction(&mut attempt.database, write))).await? {
            return Err(HistoryError::new(
                "another node has moved the cursor",
                "nothing was written here; the cursor will be read again",
            )
            .into());
        }
        (attempt.cursor_event, attempt.cursor_link) = (write.upto, write.upto_link);
        self.status.counters().count_projected(write.batch.events.len());
        Ok(())
    }

    /// Creates the month's partition of the `events` table, unless this attempt has already done so.
    async fn ensure_partition(&self, attempt: &mut Attempt, month: Month) -> Result<(), OperationError> {
        if attempt.partitioned_months.contains(&month) {
            return Ok(());
        }
        if let Err(error) =
            with_timeout(Box::pin(store::create_month_partition(&mut attempt.database, month))).await
        {
            // If Postgres has refused because the user lacks a privilege, report that instead, since it is the clearer error.
            if error.as_database_error().is_some() {
                schema::check_ddl_rights(&mut attempt.database, &self.settings).await?;
            }
            return Err(error.into());
        }
        attempt.partitioned_months.insert(month);
        Ok(())
    }

    /// Does the periodic work:
    ///
    /// - Updates the cursor's timestamp, which shows that this projector is alive. Fails if another writer has changed the
    ///   cursor.
    /// - Writes the budgets and quotas, if they have changed.
    /// - Creates next month's partition early, which leaves weeks to fix any problem.
    async fn do_upkeep(&self, attempt: &mut Attempt) -> Result<(), OperationError> {
        let at = store::Position::of(attempt.cursor_event);
        let touch = statement(sql::TOUCH_CURSOR)
            .bind(store::to_bigint(attempt.incarnation))
            .bind(at.incarnation)
            .bind(at.index)
            .bind(at.ordinal)
            .bind(attempt.cursor_link);
        if attempt.database.fetch_rows(touch).await?.is_empty() {
            return Err(HistoryError::new("the cursor was changed", "the cursor will be read again").into());
        }
        let (quotas, index) =
            self.raft.read_passing_applied_index(|state, index| (QuotaRows::from_state(state), index));
        if attempt.written_quotas.as_ref() != Some(&quotas) {
            with_timeout(Box::pin(quotas.write(&mut attempt.database, (attempt.incarnation, index)))).await?;
            attempt.written_quotas = Some(quotas);
        }
        match self.ensure_partition(attempt, Month::of(id::now()).next()).await {
            Ok(()) => self.status.set_next_partition_problem(None),
            Err(OperationError::Explained(problem)) => self.status.set_next_partition_problem(Some(problem)),
            Err(OperationError::Driver(sqlx::Error::Database(error))) => {
                tracing::debug!(%error, "next month's partition cannot be created yet")
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Collects what this node's event log says about the cursor's event. The projector uses these facts to decide where to
    /// resume.
    fn log_facts(&self, attempt: &Attempt) -> Result<LogFacts, EventError> {
        let oldest = self.raft.oldest_event()?.unwrap_or_default();
        let trimmed_upto = self.raft.events_trimmed_upto()?;
        let applied_cursor = *self.raft.subscribe_to_applied_index().borrow() >= attempt.cursor_event.index;
        // The outer `Option` says whether the log knows the cursor's event; the inner one is that event's link.
        let link = if trimmed_upto == Some(attempt.cursor_event) {
            // The cursor's event was the last one trimmed, so the log no longer has its link. The log is trimmed in whole
            // segments (runs of consecutive events), so `oldest` begins a segment. For each segment, the replicated state keeps
            // the link of the preceding event, which here is the cursor's event. However, a trim updates the in-memory state
            // before it deletes the events from disk. If `oldest` is about to be deleted, `link_before` returns `None`. In that
            // case, trust the link that is stored with the cursor.
            Some(self.raft.read(|state| state.link_before(oldest)).or(attempt.cursor_link))
        } else {
            fork::event_at(&self.raft, attempt.cursor_event)?.map(|event| event.link)
        };
        Ok(LogFacts {
            incarnation: attempt.incarnation,
            oldest,
            trimmed_upto,
            age_ms: attempt.incarnation_age_ms,
            has_cursor_event: link.is_some(),
            link_differs: link.is_some_and(|link| link != attempt.cursor_link),
            has_applied_cursor_index: applied_cursor,
            // An operator can discard events that have not been copied yet. This is the last event that was discarded.
            discarded_upto: self
                .raft
                .read(|state| state.export_progress().and_then(|history| history.dropped)),
        })
    }
}

impl Attempt {
    /// Describes the transaction that writes `batch` and moves the cursor to its last event.
    fn build_transaction(&self, cursor_move: CursorMove, batch: Batch) -> Write {
        let (upto, link) =
            batch.events.last().map_or((self.cursor_event, self.cursor_link), |event| (event.id, event.link));
        Write {
            cluster: self.cluster_id.clone(),
            incarnation: self.incarnation,
            cursor_move,
            upto,
            upto_link: link,
            from_link: self.cursor_link,
            seed: None,
            gap: None,
            // Whether some of these events might already be in Postgres.
            overlaps: batch.events.first().map(|event| event.id) <= self.newest_stored_event,
            batch,
        }
    }
}
