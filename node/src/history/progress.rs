//! The shared status of the *projector*, which copies events to Postgres, and of the *relay*, which publishes
//! them to RabbitMQ. Both record their progress and their errors here. Metrics, health checks and the
//! trimming of the event log read the status. The projector also uses it to wake the relay.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stratavore_model::{EventId, Millis};
use tokio::sync::watch;

use crate::history::error::HistoryError;
use crate::history::key_queues::{DeliveryProgress, Depth};
use crate::history::metrics::HistoryCounters;
use crate::history::retention::Projected;

const PROJECTION: &str = "projection into Postgres";

const RELAY: &str = "relay to RabbitMQ";

/// The handle of the status. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ExportStatus(Arc<Inner>);

struct Inner {
    progress: Mutex<Progress>,
    /// Changes whenever the projector commits, which wakes the relay.
    committed: watch::Sender<u64>,
    counters: HistoryCounters,
}

/// The status at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// Whether this node leads. Otherwise the other fields are empty.
    pub(crate) leads: bool,
    /// The last event in Postgres, once that is known.
    pub(crate) projected: Option<Projected>,
    /// The problem that currently blocks the projector.
    pub(crate) projector: Option<HistoryError>,
    /// The problem that currently blocks the relay.
    pub(crate) relay: Option<HistoryError>,
    /// How many messages wait for the relay, and the age of the oldest.
    pub(crate) outbox: Depth,
    /// Why next month's table partition cannot be created in Postgres. This will stop the projector when the month ends.
    pub(crate) next_month: Option<HistoryError>,
    /// How many messages the relay has given up on (*parked*) because a broker queue is still full.
    pub(crate) parked: u64,
    /// How many messages matched no queue in this Raft term, and the routing key of the last one.
    pub(crate) unrouted: Option<(u64, String)>,
    /// Without Postgres: the position up to which the broker has everything.
    pub(crate) relayed: Option<DeliveryProgress>,
}

impl Progress {
    /// The problem to report while messages are parked.
    pub(crate) fn full_queue(&self) -> Option<HistoryError> {
        (self.parked > 0).then(|| HistoryError::new(
 format!("{} messages are parked: a queue refuses them, most likely a full one; the other queues have them", self.parked),
 "find it with `rabbitmqctl list_queues`, make room, then `stratavore history replay --queue NAME --since TIME`"))
    }

    /// Problems that waiting does not fix (rule P27 in docs/protocol.md), and messages that the broker keeps
    /// refusing (rule P28).
    pub(crate) fn alarms(&self) -> Vec<String> {
        let stalled = |what: &str, problem: &Option<HistoryError>| {
            problem
                .as_ref()
                .filter(|problem| problem.stalled)
                .map(|problem| format!("{what} has stopped: {problem}"))
        };
        let parked = self.full_queue().map(|problem| problem.to_string());
        let month = self.next_month.as_ref().map(|problem| format!("{PROJECTION} will stop: {problem}"));
        [stalled(PROJECTION, &self.projector), stalled(RELAY, &self.relay), parked, month]
            .into_iter()
            .flatten()
            .collect()
    }
}

impl ExportStatus {
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let (committed, _) = watch::channel(0);
        Ok(Self(Arc::new(Inner { progress: Mutex::default(), committed, counters: HistoryCounters::new()? })))
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn counted(&self) -> &HistoryCounters {
        &self.0.counters
    }

    /// Returns a copy of the current status.
    pub(crate) fn now(&self) -> Progress {
        self.lock().clone()
    }

    pub(crate) fn begin_term(&self) {
        *self.lock() = Progress { leads: true, ..Progress::default() };
    }

    pub(crate) fn end_term(&self) {
        *self.lock() = Progress::default();
    }

    /// The last event in Postgres, once the projector has read that in this term.
    pub(crate) fn projected(&self) -> Option<Projected> {
        self.lock().projected
    }

    /// Records that Postgres has all events up to `upto`. `at` is the time of that event.
    pub(crate) fn committed(&self, upto: EventId, at: Millis) {
        self.lock().projected = Some(Projected { upto, at });
        self.0.committed.send_modify(|n| *n = n.wrapping_add(1));
    }

    /// Returns a receiver that is notified whenever the projector commits.
    pub(crate) fn commits(&self) -> watch::Receiver<u64> {
        self.0.committed.subscribe()
    }

    /// Records the problem that blocks the projector, and logs it once.
    pub(crate) fn set_projector_error(&self, problem: HistoryError) {
        let mut progress = self.lock();
        if progress.projector.as_ref() != Some(&problem) {
            log_problem(PROJECTION, &problem);
            progress.projector = Some(problem);
        }
    }

    /// Records the problem that blocks the relay, and logs it once.
    pub(crate) fn set_relay_error(&self, problem: HistoryError) {
        let mut progress = self.lock();
        if progress.relay.as_ref() != Some(&problem) {
            log_problem(RELAY, &problem);
            progress.relay = Some(problem);
        }
    }

    pub(crate) fn clear_projector_error(&self) {
        self.lock().projector = None;
    }

    /// Records or clears the problem with next month's partition, and logs it when it first appears.
    pub(crate) fn next_month(&self, problem: Option<HistoryError>) {
        let mut progress = self.lock();
        if let (None, Some(problem)) = (&progress.next_month, &problem) {
            tracing::warn!("{PROJECTION} will stop: {problem}");
        }
        progress.next_month = problem;
    }

    /// Records the number of parked messages, and logs an error when it rises above zero.
    pub(crate) fn parked(&self, count: u64) {
        let mut progress = self.lock();
        if std::mem::replace(&mut progress.parked, count) == 0
            && let Some(problem) = progress.full_queue()
        {
            tracing::error!("{problem}");
        }
    }

    /// Counts a message with the routing key `key` that matched no queue.
    pub(crate) fn unrouted(&self, key: String) {
        self.counted().unrouted();
        let mut progress = self.lock();
        progress.unrouted = Some((progress.unrouted.as_ref().map_or(1, |(count, _)| count + 1), key));
    }

    pub(crate) fn clear_relay_error(&self) {
        self.lock().relay = None;
    }

    pub(crate) fn outbox(&self, depth: Depth) {
        self.lock().outbox = depth;
    }

    /// Records the broker's progress, when messages come straight from the log.
    pub(crate) fn relayed(&self, reached: DeliveryProgress) {
        self.lock().relayed = Some(reached);
    }
}

fn log_problem(what: &str, problem: &HistoryError) {
    if problem.stalled {
        tracing::error!("{what} has stopped: {problem}");
    } else {
        tracing::warn!("{what} waits: {problem}");
    }
}

/// Exponential back-off between attempts. It holds the number of waits since the last reset.
#[derive(Debug, Default)]
pub(crate) struct Backoff(u32);

impl Backoff {
    const FIRST: Duration = Duration::from_millis(100);
    /// A server that comes back is used again within this time.
    const MAX: Duration = Duration::from_secs(5);

    pub(crate) async fn wait(&mut self) {
        let pause = Self::FIRST.saturating_mul(1_u32.checked_shl(self.0).unwrap_or(u32::MAX)).min(Self::MAX);
        self.0 = self.0.saturating_add(1);
        tokio::time::sleep(pause).await;
    }

    pub(crate) fn reset(&mut self) {
        self.0 = 0;
    }
}
