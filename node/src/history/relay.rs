//! The *relay*: the leader's task that publishes events to the *broker*, RabbitMQ (rule P28 in docs/internals/protocol.md). It reads
//! undelivered messages from the *outbox* and sends them. Once the broker has confirmed a message, the relay *marks* it as
//! delivered in the outbox. A crash or a second relay can cause a message to be sent twice, but never to be lost.
//!
//! Each message has a *key*, such as the host or project of its event. Messages with the same key are sent in order. If the broker
//! refuses a message, the relay pauses that message's key, and sends the message again after the pause. After repeated refusals the
//! relay gives up on the message, which is called *parking* it.
//!
//! With Postgres, the outbox is a table, which is filled by another task, the projector. Without Postgres, the outbox is the part
//! of the cluster's event log after the *cursor*, a delivery position that is kept in the replicated state.

use std::time::Duration;

use stratavore_model::EventId;
use stratavore_raft::Handle;
use stratavore_settings::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::database::Postgresql;
use crate::config::messaging::Rabbitmq;
use crate::history::broker::{self, Broker, PublishOutcome, Settled};
use crate::history::crash_point::{self, CrashPoint};
use crate::history::error::HistoryError;
use crate::history::key_queues::{FailedAttempt, KeyQueues};
use crate::history::outbox::Outbox;
use crate::history::outbox_table::FinishedMessage;
use crate::history::progress::{ExportStatus, RECONNECT_BACKOFF};
use crate::history::{History, cursor, envelope};

/// Confirmed messages are marked once this many have accumulated.
const MARK_BATCH: usize = 500;

/// The longest time that a confirmed message waits to be marked.
const MARK_LINGER: Duration = Duration::from_millis(20);

/// How long to wait for the connection to the broker to close after an error.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(20);

/// The outbox is polled this often, even if nothing signals new messages.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often the undelivered messages are counted for the metrics.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// How often old delivered messages are deleted.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);

/// The task that runs for one term of this node as leader.
pub(crate) struct Relay {
    /// The part of the node that exports events. The relay and the projector belong to it.
    history: History,
    raft: Handle,
    postgresql: Postgresql,
    rabbitmq: Rabbitmq,
    /// The progress and errors of the relay and the projector, which other tasks read.
    status: ExportStatus,
}

/// The relay's state from when it connects to the outbox and the broker until an error occurs. After an error, the relay starts a
/// new attempt.
struct Attempt {
    outbox: Outbox,
    broker: Broker,
    /// The messages that were read and are not confirmed yet, in one queue for each key.
    key_queues: KeyQueues,
    /// The id of the newest outbox row that has been read.
    read_upto: Option<EventId>,
    /// Whether the outbox might have rows after `read_upto`.
    might_have_more: bool,
    /// Whether an operator has reset rows to undelivered. Reading then starts over once the queues are empty.
    must_rewind: bool,
    /// Whether this attempt has marked a confirmed or parked message, or has found that no message was waiting. The back-off
    /// between attempts is reset only if this is true; a successful connection is not enough.
    is_working: bool,
    /// The confirmed and parked messages that still have to be marked. They will not be sent again. Each entry is the message's
    /// id and, if the message did not reach its RabbitMQ queues, the reason.
    finished: Vec<FinishedMessage>,
    /// The refusals that still have to be recorded in the outbox. The refused messages will be retried.
    refusals: Vec<FailedAttempt>,
    /// When the oldest entry of `finished` and `refusals` was added.
    unmarked_since: Option<Instant>,
    /// When the attempt began. `key_queues` measures time from here.
    began: Instant,
    last_poll: Instant,
    last_count: Instant,
    last_prune: Instant,
}

impl Relay {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            history: history.clone(),
            raft,
            postgresql: history.settings.postgresql.clone(),
            rabbitmq: history.settings.rabbitmq.clone(),
            status: history.export_status.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            match Box::pin(self.run_attempt(&mut backoff)).await {
                Ok(never) => match never {},
                Err(problem) => self.status.set_relay_problem(problem),
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    async fn run_attempt(&self, backoff: &mut Backoff) -> Result<std::convert::Infallible, HistoryError> {
        let (mut outbox, mut new_messages) = self.open_outbox().await?;
        // Count the undelivered messages before connecting, so that the metrics show them even while the broker is down.
        self.status.set_outbox_depth(outbox.count_undelivered(&KeyQueues::default()).await?);
        let cluster = self.raft.read(|state| state.cluster().map(|cluster| cluster.id));
        let cluster = cluster
            .ok_or_else(|| HistoryError::new("this node has no cluster yet", "run `stratavored init`"))?;
        let broker = Broker::connect(
            self.history.permit()?,
            &self.rabbitmq,
            cluster.to_string(),
            envelope::cloud_events_source(cluster),
        )
        .await?;

        let mut attempt = Attempt::new(outbox, broker);
        let result = self.publish_until_error(&mut attempt, &mut new_messages).await;
        if attempt.is_working {
            backoff.reset();
        }
        // Mark what the broker has confirmed, although the attempt has failed.
        self.mark_in_outbox(&mut attempt).await.ok();
        self.report_progress(&attempt);
        let Attempt { broker, .. } = attempt;
        tokio::time::timeout(CLOSE_TIMEOUT, broker.close()).await.ok();
        result
    }

    /// Returns the outbox, and a receiver that is notified when the outbox might have new messages.
    async fn open_outbox(&self) -> Result<(Outbox, watch::Receiver<u64>), HistoryError> {
        if !self.postgresql.is_configured() {
            // An earlier attempt might have got further than the cursor in the replicated state (see `report_progress`).
            let cursor_in_memory = self.status.progress().relayed.map(|progress| progress.cursor);
            let cursor = cursor_in_memory.unwrap_or_else(|| self.history.relay_cursor(&self.raft));
            return Ok((
                Outbox::Log { raft: self.raft.clone(), cursor },
                self.raft.subscribe_to_applied_index(),
            ));
        }
        // This receiver is notified whenever the projector commits a Postgres transaction.
        let mut commits = self.status.subscribe_to_commits();
        // The projector creates the tables; until it first reports progress there is nothing to relay.
        while self.status.last_projected_event().is_none() {
            if commits.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
        Ok((Outbox::in_postgres(self.history.permit()?, &self.postgresql).await?, commits))
    }

    /// Reads, publishes and marks messages until an error occurs.
    async fn publish_until_error(
        &self,
        attempt: &mut Attempt,
        new_messages: &mut watch::Receiver<u64>,
    ) -> Result<std::convert::Infallible, HistoryError> {
        loop {
            // Stop if another copy of the cluster, such as a restored backup, has taken over the database. The outbox then
            // belongs to that copy, which might use a different broker. The projector reports a takeover as an error. An error's
            // field `next` holds advice for the operator, and a takeover is recognized here by that advice.
            if let Some(taken_over) = self
                .status
                .progress()
                .projector_problem
                .filter(|problem| problem.next == cursor::TAKE_OVER_ADVICE)
            {
                return Err(taken_over);
            }
            self.do_periodic_work(attempt).await?;
            self.fill_queues(attempt).await?;
            while let Some(message) = attempt.key_queues.take_next() {
                attempt.broker.publish(message);
            }
            attempt.is_working |= attempt.key_queues.is_empty() && attempt.finished.is_empty();
            match attempt.broker.blocked_reason() {
                Some(problem) => self.status.set_relay_problem(problem),
                None if attempt.is_working => self.status.clear_relay_problem(),
                None => {}
            }
            self.status.set_parked_count(attempt.key_queues.parked_count(attempt.began.elapsed()));
            let due = attempt.next_due();
            let busy = !attempt.broker.is_idle();
            // A message is *settled* once the broker has confirmed or refused it.
            tokio::select! {
                settled = attempt.broker.next_confirms(), if busy => {
                    let settled = settled.map_err(|error| broker::to_history_error(&error, &self.rabbitmq))?;
                    self.record_answers(attempt, settled);
                }
                changed = new_messages.changed() => match changed {
                    Ok(()) => attempt.might_have_more = true,
                    Err(_) => std::future::pending().await,
                },
                () = tokio::time::sleep_until(due) => {}
            }
        }
    }

    /// Marks, counts and deletes messages when each is due, and resumes the keys whose pause after a refusal is over.
    async fn do_periodic_work(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        let now = Instant::now();
        if attempt.marks_are_due(now) {
            self.mark_in_outbox(attempt).await?;
        }
        if now >= attempt.last_poll + POLL_INTERVAL {
            attempt.last_poll = now;
            attempt.might_have_more = true;
        }
        if now >= attempt.last_count + COUNT_INTERVAL {
            attempt.last_count = now;
            self.mark_in_outbox(attempt).await?;
            // A *skipped* row is one that was already read but is undelivered again, because an operator has reset it.
            attempt.must_rewind |=
                attempt.outbox.has_skipped_rows(attempt.read_upto, &attempt.key_queues).await?;
            self.status.set_outbox_depth(attempt.outbox.count_undelivered(&attempt.key_queues).await?);
            self.report_progress(attempt);
        }
        if now >= attempt.last_prune + PRUNE_INTERVAL {
            let more_to_prune = attempt.outbox.prune().await?;
            // If more is left, backdate the time so that the next pruning is due after one poll interval.
            attempt.last_prune = if more_to_prune { now + POLL_INTERVAL - PRUNE_INTERVAL } else { now };
        }
        attempt.key_queues.wake_due_keys(now - attempt.began);
        Ok(())
    }

    /// Fills the per-key queues from the outbox. Before each read it marks the finished messages, so that they are not read
    /// again.
    async fn fill_queues(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        // While a key pauses, its later messages are left in the outbox. Read those first, for the keys that have resumed.
        while let Some((key, last_delivered)) = attempt.key_queues.take_refill_key() {
            self.mark_in_outbox(attempt).await?;
            let Some(upto) = attempt.read_upto else { break };
            let rows = attempt.outbox.read_for_key(&key, last_delivered, upto).await?;
            attempt.key_queues.refill(&key, rows);
        }
        if attempt.must_rewind && attempt.key_queues.is_empty() {
            (attempt.read_upto, attempt.might_have_more, attempt.must_rewind) = (None, true, false);
        }
        while attempt.might_have_more && !attempt.must_rewind && attempt.key_queues.has_capacity() {
            self.mark_in_outbox(attempt).await?;
            let page = attempt.outbox.read_page(attempt.read_upto).await?;
            attempt.might_have_more = page.is_full;
            let Some(upto) = page.last_read else { break };
            attempt.read_upto = Some(upto);
            attempt.key_queues.add_page(page.messages);
        }
        Ok(())
    }

    /// Records the broker's answers. A refused message is either retried, or parked so that the later messages of its key can be
    /// sent. An *unrouted* message is one that the broker confirmed although no RabbitMQ queue matched it.
    fn record_answers(&self, attempt: &mut Attempt, settled: Vec<Settled>) {
        let now = Instant::now();
        for Settled { message, outcome } in settled {
            attempt.unmarked_since.get_or_insert(now);
            if outcome == PublishOutcome::Refused {
                self.status.counters().count_refused();
                match attempt.key_queues.record_refusal(&message.order_key, now - attempt.began) {
                    Some(refusal) => attempt.refusals.push(refusal),
                    None => attempt.finished.push((message.id, Some("refused"))),
                }
                continue;
            }
            // A crash test can kill the process here.
            crash_point::crash_if_requested(CrashPoint::Confirmed);
            attempt.key_queues.confirm(&message.order_key);
            attempt.finished.push((message.id, (outcome == PublishOutcome::Unrouted).then_some("unrouted")));
            if outcome == PublishOutcome::Unrouted {
                self.status.record_unrouted(message.routing_key);
            } else {
                self.status.counters().count_confirmed(&message);
            }
        }
    }

    async fn mark_in_outbox(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        attempt.unmarked_since = None;
        let finished = std::mem::take(&mut attempt.finished);
        let refusals = std::mem::take(&mut attempt.refusals);
        attempt.outbox.record_outcomes(&finished, &refusals).await?;
        attempt.is_working |= !finished.is_empty();
        if !finished.is_empty() && self.postgresql.is_configured() {
            crash_point::crash_if_requested(CrashPoint::Marked);
        }
        Ok(())
    }

    /// Without Postgres, stores the delivery progress in `status`. Another task later commits it as the new cursor.
    ///
    /// A cursor says that all events up to `upto` are delivered, except for a list of keys that still have undelivered messages.
    /// The relay starts reading at the oldest of those messages. Until it has read as far as the old cursor's `upto`, it might not
    /// have seen every listed key, and a new cursor could omit one. So nothing is stored before then.
    fn report_progress(&self, attempt: &Attempt) {
        if let (Outbox::Log { cursor, .. }, Some(upto)) = (&attempt.outbox, attempt.read_upto)
            && upto >= cursor.upto
        {
            self.status.set_relayed(attempt.key_queues.progress(upto));
        }
    }
}

impl Attempt {
    fn new(outbox: Outbox, broker: Broker) -> Self {
        let now = Instant::now();
        Self {
            key_queues: outbox.initial_key_queues(),
            outbox,
            broker,
            read_upto: None,
            might_have_more: true,
            must_rewind: false,
            is_working: false,
            finished: Vec::new(),
            refusals: Vec::new(),
            unmarked_since: None,
            began: now,
            last_poll: now,
            last_count: now,
            last_prune: now,
        }
    }

    fn marks_are_due(&self, now: Instant) -> bool {
        let Some(since) = self.unmarked_since else { return false };
        self.broker.is_idle() || self.finished.len() >= MARK_BATCH || now >= since + MARK_LINGER
    }

    /// The next time that work is due even if nothing happens.
    fn next_due(&self) -> Instant {
        let next_marking = self.unmarked_since.map(|since| since + MARK_LINGER);
        let next_retry = self.key_queues.next_wake().map(|since_began| self.began + since_began);
        [next_marking, next_retry].into_iter().flatten().fold(self.last_poll + POLL_INTERVAL, Instant::min)
    }
}
