//! The status of the export of the cluster's events. Two tasks on the leader do the export: the projector copies events to
//! Postgres, and the relay publishes each event as a message to RabbitMQ. Both record their progress and their problems here.
//! Metrics, health checks and the deletion of old events read the status.
//!
//! If Postgres is configured, the relay reads its messages from a table that the projector fills. The projector therefore also
//! uses the status to wake the relay after each commit.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_model::{EventId, Millis};
use stratavore_settings::backoff::Backoff;
use tokio::sync::watch;

use crate::history::error::HistoryError;
use crate::history::key_queues::{DeliveryProgress, OutboxDepth};
use crate::history::metrics::HistoryCounters;
use crate::history::retention::PostgresCursor;

const PROJECTOR_LABEL: &str = "projection into Postgres";

const RELAY_LABEL: &str = "relay to RabbitMQ";

/// A shared handle to the current [`Progress`]. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ExportStatus(Arc<Inner>);

struct Inner {
    progress: Mutex<Progress>,
    /// Counts the projector's commits to Postgres. Each change wakes the relay.
    commit_count: watch::Sender<u64>,
    counters: HistoryCounters,
}

/// The progress and the problems of the export at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// Whether this node is the Raft leader. If it is not, the other fields are empty.
    pub(crate) is_leader: bool,
    /// The last event in Postgres, once that is known.
    pub(crate) projected: Option<PostgresCursor>,
    /// The problem that currently blocks the projector.
    pub(crate) projector_problem: Option<HistoryError>,
    /// The problem that currently blocks the relay.
    pub(crate) relay_problem: Option<HistoryError>,
    /// How many messages wait for the relay, and the age of the oldest.
    pub(crate) outbox: OutboxDepth,
    /// The problem that prevents creating next month's table partition in Postgres. Unless it is solved, the projector will stop
    /// when this month ends.
    pub(crate) next_partition_problem: Option<HistoryError>,
    /// How many messages the relay has given up on (*parked*) because a RabbitMQ queue kept refusing them, most likely because it
    /// is full.
    pub(crate) parked_count: u64,
    /// How many messages RabbitMQ could not route to any queue during this Raft term, and the routing key of the last such
    /// message.
    pub(crate) unrouted: Option<(u64, String)>,
    /// The position in the event log up to which RabbitMQ has all messages. This is set only if Postgres is not configured, in
    /// which case the relay reads the event log directly.
    pub(crate) relayed: Option<DeliveryProgress>,
}

impl Progress {
    /// The problem to report while messages are parked.
    pub(crate) fn full_queue_error(&self) -> Option<HistoryError> {
        (self.parked_count > 0).then(|| {
            let description = format!(
                "{} messages are parked: a queue refuses them, most likely because it is full; \
                 the other queues have received them",
                self.parked_count
            );
            let advice = "find the queue with `rabbitmqctl list_queues`, make room in it, \
                          then run `stratavore history replay --queue NAME --since TIME`";
            HistoryError::new(description, advice)
        })
    }

    /// Returns the texts of the current alarms. There is an alarm for each problem that needs an operator (rule P27 in
    /// docs/internals/protocol.md), and one for parked messages (rule P28).
    pub(crate) fn alarms(&self) -> Vec<String> {
        let stopped_alarm = |task_label: &str, problem: &Option<HistoryError>| {
            problem
                .as_ref()
                .filter(|problem| problem.needs_operator)
                .map(|problem| format!("{task_label} has stopped: {problem}"))
        };
        let parked_alarm = self.full_queue_error().map(|problem| problem.to_string());
        let partition_alarm = self
            .next_partition_problem
            .as_ref()
            .map(|problem| format!("{PROJECTOR_LABEL} will stop: {problem}"));
        [
            stopped_alarm(PROJECTOR_LABEL, &self.projector_problem),
            stopped_alarm(RELAY_LABEL, &self.relay_problem),
            parked_alarm,
            partition_alarm,
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

impl ExportStatus {
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let (commit_count, _) = watch::channel(0);
        Ok(Self(Arc::new(Inner {
            progress: Mutex::default(),
            commit_count,
            counters: HistoryCounters::new()?,
        })))
    }

    pub(crate) fn counters(&self) -> &HistoryCounters {
        &self.0.counters
    }

    /// Returns a copy of the current progress.
    pub(crate) fn progress(&self) -> Progress {
        self.0.progress.lock().clone()
    }

    /// Resets the status when this node becomes the leader.
    pub(crate) fn begin_term(&self) {
        *self.0.progress.lock() = Progress { is_leader: true, ..Progress::default() };
    }

    /// Clears the status when this node stops being the leader.
    pub(crate) fn end_term(&self) {
        *self.0.progress.lock() = Progress::default();
    }

    /// The last event in Postgres. `None` until the projector has looked that event up during this Raft term.
    pub(crate) fn last_projected_event(&self) -> Option<PostgresCursor> {
        self.0.progress.lock().projected
    }

    /// Records that Postgres has all events up to `upto`. `at` is the time of that event.
    pub(crate) fn record_commit(&self, upto: EventId, at: Millis) {
        self.0.progress.lock().projected = Some(PostgresCursor { last_event: upto, at });
        self.0.commit_count.send_modify(|n| *n = n.wrapping_add(1));
    }

    /// Returns a receiver that is notified whenever the projector commits.
    pub(crate) fn subscribe_to_commits(&self) -> watch::Receiver<u64> {
        self.0.commit_count.subscribe()
    }

    /// Records the problem that blocks the projector, and logs it unless it is already recorded.
    pub(crate) fn set_projector_problem(&self, problem: HistoryError) {
        let mut progress = self.0.progress.lock();
        if progress.projector_problem.as_ref() != Some(&problem) {
            log_problem(PROJECTOR_LABEL, &problem);
            progress.projector_problem = Some(problem);
        }
    }

    /// Records the problem that blocks the relay, and logs it unless it is already recorded.
    pub(crate) fn set_relay_problem(&self, problem: HistoryError) {
        let mut progress = self.0.progress.lock();
        if progress.relay_problem.as_ref() != Some(&problem) {
            log_problem(RELAY_LABEL, &problem);
            progress.relay_problem = Some(problem);
        }
    }

    pub(crate) fn clear_projector_problem(&self) {
        self.0.progress.lock().projector_problem = None;
    }

    /// Records or clears the problem with next month's partition, and logs it when it first appears.
    pub(crate) fn set_next_partition_problem(&self, problem: Option<HistoryError>) {
        let mut progress = self.0.progress.lock();
        if let (None, Some(problem)) = (&progress.next_partition_problem, &problem) {
            tracing::warn!("{PROJECTOR_LABEL} will stop: {problem}");
        }
        progress.next_partition_problem = problem;
    }

    /// Records the number of parked messages, and logs an error when it rises above zero.
    pub(crate) fn set_parked_count(&self, count: u64) {
        let mut progress = self.0.progress.lock();
        if std::mem::replace(&mut progress.parked_count, count) == 0
            && let Some(problem) = progress.full_queue_error()
        {
            tracing::error!("{problem}");
        }
    }

    /// Counts a message that RabbitMQ could not route to any queue.
    pub(crate) fn record_unrouted(&self, routing_key: String) {
        self.counters().count_unrouted();
        let mut progress = self.0.progress.lock();
        progress.unrouted = Some((progress.unrouted.as_ref().map_or(1, |(count, _)| count + 1), routing_key));
    }

    pub(crate) fn clear_relay_problem(&self) {
        self.0.progress.lock().relay_problem = None;
    }

    pub(crate) fn set_outbox_depth(&self, depth: OutboxDepth) {
        self.0.progress.lock().outbox = depth;
    }

    /// Records how far the relay has delivered the event log to RabbitMQ, when Postgres is not configured.
    pub(crate) fn set_relayed(&self, position: DeliveryProgress) {
        self.0.progress.lock().relayed = Some(position);
    }
}

fn log_problem(task_label: &str, problem: &HistoryError) {
    if problem.needs_operator {
        tracing::error!("{task_label} has stopped: {problem}");
    } else {
        tracing::warn!("{task_label} waits: {problem}");
    }
}

/// The pauses between attempts to reach Postgres or RabbitMQ. The longest limits how long it takes to notice that a server has recovered.
pub(crate) const RECONNECT_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
