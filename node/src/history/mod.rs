//! Exports the cluster's events, and answers queries about past events. The cluster keeps events in its *event log*, which is
//! part of the replicated state. On the leader, the *projector* copies events and tables to Postgres, and the *relay* publishes
//! events to RabbitMQ, the message broker. Both are optional. They only copy the replicated state, so no request waits for them.
//!
//! Two guarantees hold even if two nodes both believe that they are the leader:
//!
//! - Each event reaches Postgres exactly once. A *cursor* row there names the last copied event, and is updated in the same
//!   transaction that inserts the events (rule P27 in docs/internals/protocol.md).
//! - Each event reaches RabbitMQ at least once. The event stays in an *outbox* of unsent messages until RabbitMQ confirms that it has
//!   received the event (rule P28).

mod broker;
mod chain;
pub mod check;
mod crash_point;
mod cursor;
mod database;
mod endpoint;
mod envelope;
pub(crate) mod error;
mod fork;
mod heartbeat;
mod key_queues;
mod meaning;
pub(crate) mod metrics;
mod months;
mod outbox;
mod outbox_table;
pub(crate) mod pattern;
mod progress;
pub(crate) mod progress_notes;
mod projector;
pub(crate) mod query;
mod quotas;
mod reader;
mod relay;
mod replay;
pub(crate) mod retention;
mod row_hmac;
mod rows;
#[cfg(test)]
pub(crate) mod sample;
mod schema;
mod search;
mod sessions;
mod sql;
mod store;
pub(crate) mod verify;

use std::sync::Arc;

use stratavore_model::command::EventRetention;
use stratavore_model::{DAY_MS, Millis};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::config::database::Postgresql;
use crate::config::messaging::Rabbitmq;
use crate::config::{Config, Embeddings};
use crate::gate::{Gate, Permit};
use crate::history::error::HistoryError;
use crate::history::progress::ExportStatus;
use crate::history::progress_notes::Destination;
use crate::history::projector::Projector;
use crate::history::relay::Relay;
use crate::history::retention::KeepWindow;
use crate::tasks::{TaskKind, Tasks};

/// The size limit of the cluster's event log when Postgres is not configured.
const EVENT_LOG_BYTES_MAX: u64 = 1 << 30;

/// The handle through which the rest of the node uses this module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct History {
    settings: Arc<Settings>,
    gate: Gate,
    /// The progress and the errors of the projector and the relay.
    pub(crate) export_status: ExportStatus,
    /// Why the leader cannot keep the sessions' vectors up to date.
    vectors_problem: Arc<parking_lot::Mutex<Option<HistoryError>>>,
}

/// The settings from the node's configuration file.
struct Settings {
    postgresql: Postgresql,
    rabbitmq: Rabbitmq,
    embeddings: Embeddings,
    /// The limits on the age and the number of events in the event log. With Postgres, all events of the last `keep.recovery_ms` are
    /// kept regardless, so that they can be copied again if Postgres loses them.
    keep: KeepWindow,
    /// The limit on the total size of the events that wait for export (rule P26).
    backlog_bytes_max: u64,
    /// When this node started. If RabbitMQ is added to an existing cluster, the relay begins with the events from this time on,
    /// so that it does not publish the cluster's whole past.
    node_started_at: Millis,
}

impl History {
    /// # Errors
    /// Fails if the definition of a Prometheus metric is invalid, which is a bug.
    pub(crate) fn new(config: &Config, gate: Gate) -> Result<Self, prometheus::Error> {
        let keep = KeepWindow {
            age_ms: config.history.keep_days.saturating_mul(DAY_MS),
            count: config.history.keep_events,
            recovery_ms: config.history.recovery_window_seconds.saturating_mul(1000),
        };
        let postgresql = config.database.postgresql.clone();
        let rabbitmq = config.messaging.rabbitmq.clone();
        let bytes_max = config.history.backlog_bytes_max;
        let settings = Settings {
            postgresql,
            rabbitmq,
            embeddings: config.embeddings.clone(),
            keep,
            backlog_bytes_max: bytes_max,
            node_started_at: crate::convert::id::now(),
        };
        Ok(Self {
            settings: Arc::new(settings),
            gate,
            export_status: ExportStatus::new()?,
            vectors_problem: Arc::default(),
        })
    }

    /// Whether Postgres is configured. History queries are answered from Postgres if so, and from the event log otherwise.
    pub(crate) fn has_postgres(&self) -> bool {
        self.settings.postgresql.is_configured()
    }

    /// Whether this node has RabbitMQ configured.
    pub(crate) fn has_rabbitmq(&self) -> bool {
        self.settings.rabbitmq.is_configured()
    }

    /// The name of the source that answers history queries. `embedded` is the cluster's own event log.
    pub(crate) fn source(&self) -> &'static str {
        if self.has_postgres() { "postgres" } else { "embedded" }
    }

    /// The destination of exported events, and the progress of the export.
    pub(crate) fn destination(&self) -> Destination {
        let progress = self.export_status.progress();
        if self.has_postgres() {
            Destination::Postgres(progress.projected)
        } else if self.settings.rabbitmq.is_configured() {
            // The relay's progress is the last event that it tried to publish, and the position at which it would resume.
            Destination::BrokerOnly(progress.relayed.map(|relayed| (relayed.attempted_upto, relayed.cursor)))
        } else {
            Destination::Nowhere
        }
    }

    /// The limit on the total size of the events that wait for export (rule P26).
    pub(crate) fn backlog_bytes_max(&self) -> u64 {
        self.settings.backlog_bytes_max
    }

    /// How much of the event log is kept when old events are next deleted (rules P26, P27).
    pub(crate) fn retention(&self, raft: &Handle) -> EventRetention {
        let keep = self.settings.keep;
        if self.has_postgres() {
            return raft.read(|state| {
                retention::trim_limits(state, self.export_status.last_projected_event(), keep)
            });
        }
        EventRetention { age_ms: keep.age_ms, count: keep.count, bytes: EVENT_LOG_BYTES_MAX }
    }

    /// The export problems that an operator must act on. Only the leader knows of these problems.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let mut alarms = self.export_status.progress().alarms();
        let problem = self.vectors_problem.lock().clone();
        alarms.extend(
            problem.map(|problem| format!("sessions get no vectors for `sessions --like`: {problem}")),
        );
        alarms
    }

    fn when_open<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let gate = self.gate.clone();
        let task = Box::pin(task);
        async move {
            gate.opened().await;
            task.await;
        }
    }

    fn permit(&self) -> Result<Permit, HistoryError> {
        self.gate.permit().map_err(|shut| HistoryError::needing_operator(shut.to_string(), shut.next_step()))
    }

    /// Starts the projector and the relay in the task group `tasks`, which is cancelled when this node stops being the leader.
    pub(crate) fn start(&self, raft: &Handle, tasks: &Tasks) {
        // Forget the progress of earlier terms, since another leader may have moved the cursor.
        self.export_status.begin_term();
        if self.has_postgres() {
            let projector = Projector::new(self, raft.clone());
            tasks.spawn_infallible(
                TaskKind::History,
                until_cancelled(tasks.cancellation_token().clone(), self.when_open(projector.run())),
            );
        }
        if self.settings.rabbitmq.is_configured() {
            let relay = Relay::new(self, raft.clone());
            tasks.spawn_infallible(
                TaskKind::History,
                until_cancelled(tasks.cancellation_token().clone(), self.when_open(relay.run())),
            );
        }
    }
}

/// Runs `task` until `stop` is cancelled. It is safe to drop the task at any point: Postgres rolls back an open transaction, and
/// the cursor row shows whether the last transaction was committed.
async fn until_cancelled(stop: CancellationToken, task: impl Future<Output = ()>) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = task => {}
    }
}
