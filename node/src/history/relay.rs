//! The *relay*: the leader's task that publishes events to RabbitMQ (rule P28 in docs/protocol.md). It reads
//! undelivered messages from the *outbox*, sends those with the same key in order, and *marks* each as
//! delivered once the broker has confirmed it. A crash or a second relay may repeat messages, but never loses
//! one.
//!
//! With Postgres, the outbox is a table that another task, the *projector*, fills. Without Postgres, it is the part of the cluster's
//! event log that follows a replicated *cursor*.

use std::time::Duration;

use stratavore_model::EventId;
use stratavore_raft::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::database::Postgresql;
use crate::config::messaging::Rabbitmq;
use crate::history::broker::{self, Broker, PublishOutcome, Settled};
use crate::history::crash_point::{self, CrashPoint};
use crate::history::error::HistoryError;
use crate::history::key_queues::{Failed, KeyQueues};
use crate::history::outbox::Outbox;
use crate::history::outbox_table::FinishedMessage;
use crate::history::progress::{Backoff, ExportStatus};
use crate::history::{History, cursor, envelope};

/// Confirmed messages are marked once this many have accumulated.
const MARK_BATCH: usize = 500;

/// The longest time that a confirmed message waits to be marked.
const MARK_LINGER: Duration = Duration::from_millis(20);

/// The outbox is polled this often even without a wake-up.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often the undelivered messages are counted for the metrics.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// How often old delivered messages are deleted.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);

/// The task that runs for one term of this node as leader.
pub(crate) struct Relay {
    history: History,
    raft: Handle,
    postgresql: Postgresql,
    rabbitmq: Rabbitmq,
    /// The progress and errors of the relay and the projector, which other tasks read. Its `now` returns a copy of them.
    status: ExportStatus,
}

/// The state of one connection to the outbox and the broker. After an error the relay starts a new attempt.
struct Attempt {
    outbox: Outbox,
    broker: Broker,
    /// The messages that were read and are not confirmed yet, in one queue for each key.
    key_queues: KeyQueues,
    /// The newest row read so far.
    read_upto: Option<EventId>,
    /// Whether the outbox may have rows after `read_upto`.
    more: bool,
    /// Whether an operator has reset rows to undelivered. Reading then starts over once the queues are empty.
    must_rewind: bool,
    /// Whether a message was delivered and marked, or none was waiting. Only that, and not a mere connection,
    /// resets the back-off.
    is_working: bool,
    /// The messages that will not be sent again, and still have to be marked.
    confirmed: Vec<FinishedMessage>,
    /// Refusals that will be retried, and still have to be recorded in the outbox.
    failed: Vec<Failed>,
    /// When the oldest entry of `confirmed` and `failed` was added.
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
            status: history.shared.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::default();
        loop {
            match Box::pin(self.attempt(&mut backoff)).await {
                Ok(never) => match never {},
                Err(problem) => self.status.set_relay_error(problem),
            }
            backoff.wait().await;
        }
    }

    async fn attempt(&self, backoff: &mut Backoff) -> Result<std::convert::Infallible, HistoryError> {
        let (mut outbox, mut new_messages) = self.open().await?;
        // Measure the backlog before connecting, so that the metrics show it while the broker is down.
        self.status.outbox(outbox.depth(&KeyQueues::default()).await?);
        let cluster = self.raft.read(|state| state.cluster().map(|cluster| cluster.id));
        let cluster = cluster.ok_or_else(|| HistoryError::new("there is no cluster here yet", "run init"))?;
        let broker = Broker::connect(&self.rabbitmq, cluster.to_string(), envelope::source(cluster)).await?;

        let mut attempt = Attempt::new(outbox, broker);
        let end = self.follow(&mut attempt, &mut new_messages).await;
        if attempt.is_working {
            backoff.reset();
        }
        // Mark what the broker has confirmed, although the attempt has failed.
        self.mark(&mut attempt).await.ok();
        self.report_progress(&attempt);
        let Attempt { broker, .. } = attempt;
        tokio::time::timeout(MARK_LINGER, broker.close()).await.ok();
        end
    }

    /// The outbox, and the watch that signals more messages in it.
    async fn open(&self) -> Result<(Outbox, watch::Receiver<u64>), HistoryError> {
        if !self.postgresql.is_configured() {
            let known = self.status.now().relayed.map(|reached| reached.cursor);
            let cursor = known.unwrap_or_else(|| self.history.relay_cursor(&self.raft));
            return Ok((Outbox::Log { raft: self.raft.clone(), cursor }, self.raft.applied()));
        }
        let mut commits = self.status.commits();
        // The projector creates the tables; until it first reports progress there is nothing to relay.
        while self.status.projected().is_none() {
            if commits.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
        Ok((Outbox::in_postgres(&self.postgresql).await?, commits))
    }

    /// Reads, publishes and marks messages until an error occurs.
    async fn follow(
        &self,
        attempt: &mut Attempt,
        new_messages: &mut watch::Receiver<u64>,
    ) -> Result<std::convert::Infallible, HistoryError> {
        loop {
            // If another copy of the cluster has taken over the database, the outbox is that copy's, and it
            // may use a different broker. The projector's error is recognized by its advice, `next`.
            if let Some(taken_over) =
                self.status.now().projector.filter(|problem| problem.next == cursor::TAKE_OVER)
            {
                return Err(taken_over);
            }
            self.upkeep(attempt).await?;
            self.read(attempt).await?;
            while let Some(message) = attempt.key_queues.next() {
                attempt.broker.publish(message);
            }
            attempt.is_working |= attempt.key_queues.is_empty() && attempt.confirmed.is_empty();
            match attempt.broker.blocked_reason() {
                Some(problem) => self.status.set_relay_error(problem),
                None if attempt.is_working => self.status.clear_relay_error(),
                None => {}
            }
            self.status.parked(attempt.key_queues.parked(attempt.began.elapsed()));
            let due = attempt.next_due();
            let busy = !attempt.broker.is_idle();
            tokio::select! {
                settled = attempt.broker.settled(), if busy => {
                    let settled = settled.map_err(|error| broker::explain(&error, &self.rabbitmq))?;
                    self.settle(attempt, settled);
                }
                changed = new_messages.changed() => match changed {
                    Ok(()) => attempt.more = true,
                    Err(_) => std::future::pending().await,
                },
                () = tokio::time::sleep_until(due) => {}
            }
        }
    }

    /// Marks, counts and prunes messages, and wakes the keys that have waited long enough.
    async fn upkeep(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        let now = Instant::now();
        if attempt.marks_are_due(now) {
            self.mark(attempt).await?;
        }
        if now >= attempt.last_poll + POLL_INTERVAL {
            attempt.last_poll = now;
            attempt.more = true;
        }
        if now >= attempt.last_count + COUNT_INTERVAL {
            attempt.last_count = now;
            self.mark(attempt).await?;
            attempt.must_rewind |=
                attempt.outbox.has_skipped_rows(attempt.read_upto, &attempt.key_queues).await?;
            self.status.outbox(attempt.outbox.depth(&attempt.key_queues).await?);
            self.report_progress(attempt);
        }
        if now >= attempt.last_prune + PRUNE_INTERVAL {
            let more = attempt.outbox.prune().await?;
            // If more is left, backdate the time so that the next pruning is due after one poll interval.
            attempt.last_prune = if more { now + POLL_INTERVAL - PRUNE_INTERVAL } else { now };
        }
        attempt.key_queues.wake(now - attempt.began);
        Ok(())
    }

    /// Fills the per-key queues from the outbox. Marks go first, so that just-confirmed messages are not read again.
    async fn read(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        while let Some((key, last_delivered)) = attempt.key_queues.wants_refill() {
            self.mark(attempt).await?;
            let Some(upto) = attempt.read_upto else { break };
            let rows = attempt.outbox.of_key(&key, last_delivered, upto).await?;
            attempt.key_queues.refill(&key, rows);
        }
        if attempt.must_rewind && attempt.key_queues.is_empty() {
            (attempt.read_upto, attempt.more, attempt.must_rewind) = (None, true, false);
        }
        while attempt.more && !attempt.must_rewind && attempt.key_queues.has_capacity() {
            self.mark(attempt).await?;
            let page = attempt.outbox.page(attempt.read_upto).await?;
            attempt.more = page.more;
            let Some(upto) = page.upto else { break };
            attempt.read_upto = Some(upto);
            attempt.key_queues.add_page(page.messages);
        }
        Ok(())
    }

    /// Records the broker's answers. A refused message is either retried or *parked*: given up, so that its key can go on.
    fn settle(&self, attempt: &mut Attempt, settled: Vec<Settled>) {
        let now = Instant::now();
        for Settled { message, outcome } in settled {
            attempt.unmarked_since.get_or_insert(now);
            if outcome == PublishOutcome::Refused {
                self.status.counted().refused();
                match attempt.key_queues.failed(&message.order_key, now - attempt.began) {
                    Some(failed) => attempt.failed.push(failed),
                    None => attempt.confirmed.push((message.id, Some("refused"))),
                }
                continue;
            }
            // A crash test may kill the process here.
            crash_point::reached(CrashPoint::Confirmed);
            attempt.key_queues.confirmed(&message.order_key);
            attempt.confirmed.push((message.id, (outcome == PublishOutcome::Unrouted).then_some("unrouted")));
            if outcome == PublishOutcome::Unrouted {
                self.status.unrouted(message.routing_key);
            } else {
                self.status.counted().delivered(&message);
            }
        }
    }

    async fn mark(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        attempt.unmarked_since = None;
        let confirmed = std::mem::take(&mut attempt.confirmed);
        let failed = std::mem::take(&mut attempt.failed);
        attempt.outbox.mark(&confirmed, &failed).await?;
        attempt.is_working |= !confirmed.is_empty();
        if !confirmed.is_empty() && self.postgresql.is_configured() {
            crash_point::reached(CrashPoint::Marked);
        }
        Ok(())
    }

    /// Reports the progress that becomes the replicated cursor when there is no Postgres. It reports nothing
    /// until reading has passed the old cursor, so that no lagging key is forgotten.
    fn report_progress(&self, attempt: &Attempt) {
        if let (Outbox::Log { cursor, .. }, Some(upto)) = (&attempt.outbox, attempt.read_upto)
            && upto >= cursor.upto
        {
            self.status.relayed(attempt.key_queues.reached(upto));
        }
    }
}

impl Attempt {
    fn new(outbox: Outbox, broker: Broker) -> Self {
        let now = Instant::now();
        Self {
            key_queues: outbox.key_queues(),
            outbox,
            broker,
            read_upto: None,
            more: true,
            must_rewind: false,
            is_working: false,
            confirmed: Vec::new(),
            failed: Vec::new(),
            unmarked_since: None,
            began: now,
            last_poll: now,
            last_count: now,
            last_prune: now,
        }
    }

    fn marks_are_due(&self, now: Instant) -> bool {
        let Some(since) = self.unmarked_since else { return false };
        self.broker.is_idle() || self.confirmed.len() >= MARK_BATCH || now >= since + MARK_LINGER
    }

    /// The next time that work is due even if nothing happens.
    fn next_due(&self) -> Instant {
        let marks = self.unmarked_since.map(|since| since + MARK_LINGER);
        let wake = self.key_queues.next_wake().map(|after| self.began + after);
        [marks, wake].into_iter().flatten().fold(self.last_poll + POLL_INTERVAL, Instant::min)
    }
}
