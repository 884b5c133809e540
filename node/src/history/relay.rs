//! Outbox to RabbitMQ (P28). Reads what is undelivered, sends it in order per key, marks what the broker confirmed. A
//! crash anywhere repeats messages and loses none; two relays at once repeat more. The outbox is a table, or without
//! Postgres the event log.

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
use crate::history::outbox_table::Done;
use crate::history::progress::{Pause, Shared};
use crate::history::{History, cursor, envelope};

/// Rows marked at once at most …
const MARKS: usize = 500;

/// … and how long a confirm waits for others before it is marked.
const MARK_LINGER: Duration = Duration::from_millis(20);

/// The outbox is polled this often even without a wake-up.
const POLL: Duration = Duration::from_secs(2);

/// Between two counts of what waits.
const COUNT: Duration = Duration::from_secs(5);

/// Between two sweeps over what was delivered long ago.
const PRUNE: Duration = Duration::from_secs(600);

/// The loop of one term.
pub(crate) struct Relay {
    history: History,
    raft: Handle,
    postgresql: Postgresql,
    rabbitmq: Rabbitmq,
    shared: Shared,
}

/// Both connections and the state between them.
struct Attempt {
    outbox: Outbox,
    broker: Broker,
    key_queues: KeyQueues,
    /// The newest row read so far.
    read_upto: Option<EventId>,
    /// Whether there may be rows after it.
    more: bool,
    /// Rows were reset: reading starts over when the per-key queues are empty.
    rewinds: bool,
    /// A message has gone all the way, or none waited. A connection alone proves nothing.
    works: bool,
    confirmed: Vec<Done>,
    failed: Vec<Failed>,
    /// When the oldest of these came.
    unmarked_since: Option<Instant>,
    began: Instant,
    polled: Instant,
    counted: Instant,
    pruned: Instant,
}

impl Relay {
    pub(crate) fn new(history: &History, raft: Handle) -> Self {
        Self {
            history: history.clone(),
            raft,
            postgresql: history.settings.postgresql.clone(),
            rabbitmq: history.settings.rabbitmq.clone(),
            shared: history.shared.clone(),
        }
    }

    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut pause = Pause::default();
        loop {
            match Box::pin(self.attempt(&mut pause)).await {
                Ok(never) => match never {},
                Err(problem) => self.shared.relay_is_held(problem),
            }
            pause.wait().await;
        }
    }

    async fn attempt(&self, pause: &mut Pause) -> Result<std::convert::Infallible, HistoryError> {
        let (mut outbox, mut news) = self.open().await?;
        // The backlog is worth measuring however long the broker is down.
        self.shared.outbox(outbox.depth(&KeyQueues::default()).await?);
        let cluster = self.raft.read(|state| state.cluster().map(|cluster| cluster.id));
        let cluster = cluster.ok_or_else(|| HistoryError::new("there is no cluster here yet", "run init"))?;
        let broker = Broker::connect(&self.rabbitmq, cluster.to_string(), envelope::source(cluster)).await?;

        let mut attempt = Attempt::new(outbox, broker);
        let end = self.follow(&mut attempt, &mut news).await;
        if attempt.works {
            pause.reset();
        }
        // What the broker has confirmed is worth marking even now.
        self.mark(&mut attempt).await.ok();
        self.say_reached(&attempt);
        let Attempt { broker, .. } = attempt;
        tokio::time::timeout(MARK_LINGER, broker.close()).await.ok();
        end
    }

    /// The outbox, and the watch that signals more messages in it.
    async fn open(&self) -> Result<(Outbox, watch::Receiver<u64>), HistoryError> {
        if !self.postgresql.is_configured() {
            let known = self.shared.now().relayed.map(|reached| reached.cursor);
            let cursor = known.unwrap_or_else(|| self.history.relay_cursor(&self.raft));
            return Ok((Outbox::Log { raft: self.raft.clone(), cursor }, self.raft.applied()));
        }
        let mut commits = self.shared.commits();
        // The projector creates the tables; until it first reports progress there is nothing to relay.
        while self.shared.projected().is_none() {
            if commits.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
        Ok((Outbox::in_postgres(&self.postgresql).await?, commits))
    }

    async fn follow(
        &self,
        attempt: &mut Attempt,
        news: &mut watch::Receiver<u64>,
    ) -> Result<std::convert::Infallible, HistoryError> {
        loop {
            // The outbox then belongs to the other copy, which may use a different broker.
            if let Some(lost) =
                self.shared.now().projector.filter(|problem| problem.next == cursor::TAKE_OVER)
            {
                return Err(lost);
            }
            self.upkeep(attempt).await?;
            self.read(attempt).await?;
            while let Some(message) = attempt.key_queues.next() {
                attempt.broker.publish(message);
            }
            attempt.works |= attempt.key_queues.is_empty() && attempt.confirmed.is_empty();
            match attempt.broker.blocked_reason() {
                Some(problem) => self.shared.relay_is_held(problem),
                None if attempt.works => self.shared.relay_is_free(),
                None => {}
            }
            self.shared.parked(attempt.key_queues.parked(attempt.began.elapsed()));
            let due = attempt.next_due();
            let busy = !attempt.broker.is_idle();
            tokio::select! {
                settled = attempt.broker.settled(), if busy => {
                    let settled = settled.map_err(|error| broker::explain(&error, &self.rabbitmq))?;
                    self.settle(attempt, settled);
                }
                changed = news.changed() => match changed {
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
        if now >= attempt.polled + POLL {
            attempt.polled = now;
            attempt.more = true;
        }
        if now >= attempt.counted + COUNT {
            attempt.counted = now;
            self.mark(attempt).await?;
            attempt.rewinds |=
                attempt.outbox.has_skipped_rows(attempt.read_upto, &attempt.key_queues).await?;
            self.shared.outbox(attempt.outbox.depth(&attempt.key_queues).await?);
            self.say_reached(attempt);
        }
        if now >= attempt.pruned + PRUNE {
            let more = attempt.outbox.prune().await?;
            attempt.pruned = if more { now + POLL - PRUNE } else { now };
        }
        attempt.key_queues.wake(now - attempt.began);
        Ok(())
    }

    /// Fills the per-key queues from the outbox. Marks go first, so that just-confirmed messages are not read again.
    async fn read(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        while let Some((key, through)) = attempt.key_queues.wants_refill() {
            self.mark(attempt).await?;
            let Some(upto) = attempt.read_upto else { break };
            let rows = attempt.outbox.of_key(&key, through, upto).await?;
            attempt.key_queues.refill(&key, rows);
        }
        if attempt.rewinds && attempt.key_queues.is_empty() {
            (attempt.read_upto, attempt.more, attempt.rewinds) = (None, true, false);
        }
        while attempt.more && !attempt.rewinds && attempt.key_queues.has_room() {
            self.mark(attempt).await?;
            let page = attempt.outbox.page(attempt.read_upto).await?;
            attempt.more = page.more;
            let Some(upto) = page.upto else { break };
            attempt.read_upto = Some(upto);
            attempt.key_queues.add_page(page.messages);
        }
        Ok(())
    }

    fn settle(&self, attempt: &mut Attempt, settled: Vec<Settled>) {
        let now = Instant::now();
        for Settled { message, fate } in settled {
            attempt.unmarked_since.get_or_insert(now);
            if fate == PublishOutcome::Refused {
                self.shared.counted().refused();
                match attempt.key_queues.failed(&message.order_key, now - attempt.began) {
                    Some(failed) => attempt.failed.push(failed),
                    None => attempt.confirmed.push((message.id, Some("refused"))),
                }
                continue;
            }
            crash_point::reached(CrashPoint::Confirmed);
            attempt.key_queues.confirmed(&message.order_key);
            attempt.confirmed.push((message.id, (fate == PublishOutcome::Unrouted).then_some("unrouted")));
            if fate == PublishOutcome::Unrouted {
                self.shared.unrouted(message.routing_key);
            } else {
                self.shared.counted().delivered(&message);
            }
        }
    }

    async fn mark(&self, attempt: &mut Attempt) -> Result<(), HistoryError> {
        attempt.unmarked_since = None;
        let confirmed = std::mem::take(&mut attempt.confirmed);
        let failed = std::mem::take(&mut attempt.failed);
        attempt.outbox.mark(&confirmed, &failed).await?;
        attempt.works |= !confirmed.is_empty();
        if !confirmed.is_empty() && self.postgresql.is_configured() {
            crash_point::reached(CrashPoint::Marked);
        }
        Ok(())
    }

    /// Without Postgres the replicated cursor follows what is reported here; nothing is reported until the keys that it names have been
    /// read again.
    fn say_reached(&self, attempt: &Attempt) {
        if let (Outbox::Log { cursor, .. }, Some(upto)) = (&attempt.outbox, attempt.read_upto)
            && upto >= cursor.upto
        {
            self.shared.relayed(attempt.key_queues.reached(upto));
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
            rewinds: false,
            works: false,
            confirmed: Vec::new(),
            failed: Vec::new(),
            unmarked_since: None,
            began: now,
            polled: now,
            counted: now,
            pruned: now,
        }
    }

    fn marks_are_due(&self, now: Instant) -> bool {
        let Some(since) = self.unmarked_since else { return false };
        self.broker.is_idle() || self.confirmed.len() >= MARKS || now >= since + MARK_LINGER
    }

    /// The next time that work is due even if nothing happens.
    fn next_due(&self) -> Instant {
        let marks = self.unmarked_since.map(|since| since + MARK_LINGER);
        let wake = self.key_queues.next_wake().map(|after| self.began + after);
        [marks, wake].into_iter().flatten().fold(self.polled + POLL, Instant::min)
    }
}
