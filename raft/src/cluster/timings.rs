//! Raft's timeouts and limits, as openraft's configuration.

use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};

use crate::error::OpenError;

/// The default of [`RaftTimings::kept_log_entries`].
pub const KEPT_LOG_ENTRIES: u64 = 200_000;

/// The default interval between two heartbeats of a leader.
pub const HEARTBEAT_MS: u64 = 100;

/// A snapshot is taken whenever the log has grown by [`RaftTimings::kept_log_entries`] divided by this number. By default, that
/// is every 50,000 entries. Frequent snapshots are cheap: each takes only milliseconds.
const SNAPSHOTS_PER_KEPT_LOG: u64 = 4;

/// openraft's threshold, in entries, beyond which a follower counts as lagging and is sent a snapshot. A follower that is less
/// far behind also gets a snapshot if the entries that it needs have been purged.
const LAG_ENTRIES_MAX: u64 = 1_000_000;

/// Old entries are purged in batches. The minimum size of a batch is [`RaftTimings::kept_log_entries`] divided by this number. By
/// default, that is 10,000 entries.
const PURGES_PER_KEPT_LOG: u64 = 20;

/// The maximum number of entries in one `AppendEntries` request.
const PAYLOAD_ENTRIES_MAX: u64 = 1024;

/// The heartbeat interval, the range of the election timeout, and how much of the log is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimings {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// How many entries the log keeps although the newest snapshot already includes them. These entries let a lagging follower
    /// catch up without a snapshot.
    pub kept_log_entries: u64,
}

impl Default for RaftTimings {
    /// Timings for nodes in one data center: an unresponsive leader is replaced in about two seconds. That is the leader lease
    /// (1 s; see [`Self::with_heartbeat`]) plus the election timeout (0.5 to 1 s). If the leader's process has exited, the module
    /// `failure_detector` starts an election without waiting for either.
    fn default() -> Self {
        Self::with_heartbeat(HEARTBEAT_MS)
    }
}

impl RaftTimings {
    /// Timings with an election timeout of five to ten heartbeat intervals. That timeout starts when the *leader lease* ends. The
    /// lease is the time after a heartbeat during which a follower refuses to vote, and it lasts `election_max_ms`.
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

    pub(crate) fn config(self, cluster_name: &str) -> Result<Arc<Config>, OpenError> {
        let config = Config {
            cluster_name: cluster_name.to_string(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: crate::network::client::SNAPSHOT_TIMEOUT.as_millis() as u64,
            max_payload_entries: PAYLOAD_ENTRIES_MAX,
            replication_lag_threshold: LAG_ENTRIES_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(
                (self.kept_log_entries / SNAPSHOTS_PER_KEPT_LOG).max(1),
            ),
            max_in_snapshot_log_to_keep: self.kept_log_entries,
            purge_batch_size: (self.kept_log_entries / PURGES_PER_KEPT_LOG).max(1),
            api_batch_linger_ms: Some(0),
            // To decide whether a worker host has been silent for too long, a leader must know when it last heard from that host
            // during its term. Those times are kept only in memory, so a restart loses them. A restarted leader therefore must
            // not continue its old term (rule P7 in docs/internals/protocol.md).
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            allow_log_reversion: Some(false),
            // A leader that has lost its quorum pauses its heartbeats for this long, so that the other nodes can elect a new
            // leader. It then sends heartbeats for the same time to probe for a quorum, and repeats both steps. openraft requires
            // this interval to be at least the leader lease plus the longest election timeout. Each equals `election_max_ms`.
            quorum_loss_probe_interval: Some(2 * self.election_max_ms),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| OpenError::Timings(error.to_string()))
    }
}
