//! Raft's timeouts and limits, as openraft's configuration.

use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};

use crate::error::OpenError;

/// How many entries the log keeps before the newest snapshot, so that a follower that lags can be sent entries instead of a snapshot.
pub const KEPT_LOG_ENTRIES: u64 = 200_000;

/// The default interval between two heartbeats of a leader.
pub const HEARTBEAT_MS: u64 = 100;

/// How many snapshots are taken per `kept_log_entries` new entries. Each takes only milliseconds.
const SNAPSHOTS_PER_KEPT_LOG: u64 = 4;

/// A follower that lags by more entries is sent a snapshot. Only a new node, or one that was down for long, lags that far.
const LAG_MAX: u64 = 1_000_000;

/// How many times old entries are purged per `kept_log_entries` new entries.
const PURGES_PER_KEPT_LOG: u64 = 20;

/// Maximum entries per append.
const PAYLOAD_ENTRIES_MAX: u64 = 1024;

/// Heartbeats and elections, in milliseconds, and how much of the log is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimings {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// How many entries the log keeps before the newest snapshot. A follower that needs older ones is sent a snapshot.
    pub kept_log_entries: u64,
}

impl Default for RaftTimings {
    /// Timings for nodes in one data center: an unresponsive leader is replaced in about two seconds. If the leader's process has exited,
    /// the module `failure_detector` replaces it without waiting for these timeouts.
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

    /// Timings that tolerate an overloaded test machine.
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
            // A restarted leader must win a new term, because it knew only in memory when each host last renewed its lease (rule P7 in
            // docs/protocol.md).
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            allow_log_reversion: Some(false),
            // openraft requires at least its leader lease plus one election timeout.
            quorum_loss_probe_interval: Some(2 * self.election_max_ms),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| OpenError::Timings(error.to_string()))
    }
}
