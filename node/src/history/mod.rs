//! Exports the cluster's events, and answers queries about past events. On the leader, the *projector* copies
//! events and tables to Postgres, and the *relay* publishes events to RabbitMQ. Both are optional. They only
//! copy the replicated state, so no request waits for them.
//!
//! Their guarantees hold even if two nodes believe that they lead. Each event reaches Postgres exactly once,
//! because a *cursor* row moves in the same transaction (rule P27 in docs/protocol.md). It reaches RabbitMQ
//! at least once, because it stays in an *outbox* until the broker confirms it (rule P28).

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

use crate::config::Config;
use crate::config::database::Postgresql;
use crate::config::messaging::Rabbitmq;
use crate::history::progress::ExportStatus;
use crate::history::progress_notes::Destination;
use crate::history::projector::Projector;
use crate::history::relay::Relay;
use crate::history::retention::KeepWindow;
use crate::server::tasks::{TaskKind, Tasks};

/// The size limit of the cluster's event log when Postgres is not configured.
const EMBEDDED_BYTES: u64 = 1 << 30;

/// The handle to the history for the rest of the node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct History {
    settings: Arc<Settings>,
    /// The progress and the errors of the projector and the relay. Its `now()` returns a snapshot of them.
    pub(crate) shared: ExportStatus,
}

/// What the configuration says.
struct Settings {
    postgresql: Postgresql,
    rabbitmq: Rabbitmq,
    /// How long and how many events the cluster's own event log keeps.
    keep: KeepWindow,
    /// Bytes of events that may wait for Postgres or the broker (rule P26).
    bytes_max: u64,
    /// When this node read the configuration.
    started: Millis,
}

impl History {
    /// # Errors
    /// A Prometheus metric has an invalid name or bucket. That is a bug, which any test would show.
    pub(crate) fn new(config: &Config) -> Result<Self, prometheus::Error> {
        let keep = KeepWindow {
            age_ms: config.history.keep_days.saturating_mul(DAY_MS),
            count: config.history.keep_events,
            recovery_ms: config.history.recovery_window_seconds.saturating_mul(1000),
        };
        let postgresql = config.database.postgresql.clone();
        let rabbitmq = config.messaging.rabbitmq.clone();
        let bytes_max = config.history.backlog_bytes_max;
        let settings = Settings { postgresql, rabbitmq, keep, bytes_max, started: crate::convert::id::now() };
        Ok(Self { settings: Arc::new(settings), shared: ExportStatus::new()? })
    }

    /// Whether Postgres serves queries; otherwise the cluster's event log does.
    pub(crate) fn is_projected(&self) -> bool {
        self.settings.postgresql.is_configured()
    }

    /// Whether this node has a broker configured.
    pub(crate) fn is_relayed(&self) -> bool {
        self.settings.rabbitmq.is_configured()
    }

    /// The name of the source that answers history queries. `embedded` is the cluster's own event log.
    pub(crate) fn source(&self) -> &'static str {
        if self.is_projected() { "postgres" } else { "embedded" }
    }

    /// Where events are exported to, and how far that has progressed.
    pub(crate) fn destination(&self) -> Destination {
        let progress = self.shared.now();
        if self.is_projected() {
            Destination::InPostgres(progress.projected)
        } else if self.settings.rabbitmq.is_configured() {
            Destination::AtBroker(progress.relayed.map(|reached| (reached.tried, reached.cursor)))
        } else {
            Destination::Nowhere
        }
    }

    /// Bytes of events that may wait for export (rule P26).
    pub(crate) fn bytes_max(&self) -> u64 {
        self.settings.bytes_max
    }

    /// How much of the event log is kept when old events are next deleted (rules P26, P27).
    pub(crate) fn retention(&self, raft: &Handle) -> EventRetention {
        let keep = self.settings.keep;
        if self.is_projected() {
            return raft.read(|state| retention::limits(state, self.shared.projected(), keep));
        }
        EventRetention { age_ms: keep.age_ms, count: keep.count, bytes: EMBEDDED_BYTES }
    }

    /// The problems that an operator must act on. Only the leader knows them.
    pub(crate) fn alarms(&self) -> Vec<String> {
        self.shared.now().alarms()
    }

    /// Starts the projector and the relay in `tasks`, the group that ends with this node's term as leader.
    pub(crate) fn start(&self, raft: &Handle, tasks: &Tasks) {
        // Forget the progress of earlier terms, since another leader may have moved the cursor.
        self.shared.begin_term();
        if self.is_projected() {
            let projector = Projector::new(self, raft.clone());
            tasks
                .spawn_infallible(TaskKind::History, until_cancelled(tasks.token().clone(), projector.run()));
        }
        if self.settings.rabbitmq.is_configured() {
            let relay = Relay::new(self, raft.clone());
            tasks.spawn_infallible(TaskKind::History, until_cancelled(tasks.token().clone(), relay.run()));
        }
    }
}

/// Runs `task` until `stop` is cancelled. Dropping it at any point is safe: Postgres rolls back an open
/// transaction, and the cursor shows whether one was committed.
async fn until_cancelled(stop: CancellationToken, task: impl Future<Output = ()>) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = task => {}
    }
}
