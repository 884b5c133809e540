//! Raft's timeouts and limits, as openraft's configuration.

use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};

use crate::error::OpenError;

/// P19: entries kept before a snapshot's position, so that live followers are sent entries and not snapshots.
pub const KEPT_LOG_ENTRIES: u64 = 200_000;

/// Between two heartbeats of a leader.
pub const HEARTBEAT_MS: u64 = 100;

/// Snapshots taken per kept log's worth of entries: each takes only milliseconds.
const SNAPSHOTS_PER_KEPT_LOG: u64 = 4;

/// A follower further behind is sent a snapshot; only a new or long dead one lags that far.
const LAG_MAX: u64 = 1_000_000;

/// Purges per kept log's worth of entries.
const PURGES_PER_KEPT_LOG: u64 = 20;

/// Maximum entries per append.
const PAYLOAD_ENTRIES_MAX: u64 = 1024;

/// Heartbeats and elections, in milliseconds, and how much of the log is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimings {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// P19: a follower that is further behind is sent a snapshot.
    pub kept_log_entries: u64,
}

impl Default for RaftTimings {
    /// For one site: an unresponsive leader is replaced in about two seconds. One whose process has exited is replaced without these
    /// timeouts, see `failure_detector`.
    fn default() -> Self {
        Self::with_heartbeat(HEARTBEAT_MS)
    }
}

impl RaftTimings {
    /// Followers elect another leader when five to ten heartbeats in a row are missing.
    #[must_use]
    pub const fn with_heartbeat(heartbeat_ms: u64) -> Self {
        Self {
            heartbeat_ms,
            election_min_ms: 5 * heartbeat_ms,
            election_max_ms: 10 * heartbeat_ms,
            kept_log_entries: KEPT_LOG_ENTRIES,
        }
    }

    /// For overloaded machines and test boxes.
    #[cfg(test)]
    pub(crate) const fn slow() -> Self {
        Self::with_heartbeat(300)
    }

    pub(crate) fn config(self, cluster: &str) -> Result<Arc<Config>, OpenError> {
        let config = Config {
            cluster_name: cluster.to_string(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: crate::network::client::SNAPSHOT_TIMEOUT.as_millis() as u64,
            max_payload_entries: PAYLOAD_ENTRIES_MAX,
            replication_lag_threshold: LAG_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(
                (self.kept_log_entries / SNAPSHOTS_PER_KEPT_LOG).max(1),
            ),
            max_in_snapshot_log_to_keep: self.kept_log_entries,
            purge_batch_size: (self.kept_log_entries / PURGES_PER_KEPT_LOG).max(1),
            api_batch_linger_ms: 0,
            // A restarted leader takes a new term: its lease tables died with the process (P7).
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            allow_log_reversion: Some(false),
            // At least the lease and one election, as openraft asks.
            quorum_loss_probe_interval: Some(2 * self.election_max_ms),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| OpenError::Timings(error.to_string()))
    }
}
