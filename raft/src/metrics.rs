//! Metrics about writing the Raft log and committing its entries. They can be read without locks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the latency buckets, in microseconds. The lowest bound is about half the time of an `fdatasync` on a fast
/// disk. A latency near the highest bound means that the disk hangs.
pub const LATENCY_BUCKETS_US: [u64; 14] =
    [100, 200, 400, 600, 1_000, 2_000, 4_000, 8_000, 16_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000];

/// A histogram of durations. Each observation is counted only in the first bucket that it fits.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    buckets: [AtomicU64; LATENCY_BUCKETS_US.len()],
    count: AtomicU64,
    sum_us: AtomicU64,
}

impl Latency {
    pub(crate) fn observe(&self, elapsed: Duration) {
        let us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        if let Some(bucket) = LATENCY_BUCKETS_US.iter().position(|bound| us <= *bound) {
            self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    fn snapshot(&self) -> LatencySnapshot {
        let mut cumulative = 0;
        let buckets = std::array::from_fn(|bucket| {
            cumulative += self.buckets[bucket].load(Ordering::Relaxed);
            cumulative
        });
        LatencySnapshot {
            buckets,
            count: self.count.load(Ordering::Relaxed),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

/// A cumulative histogram over [`LATENCY_BUCKETS_US`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LatencySnapshot {
    /// Observations at or below each bound.
    pub buckets: [u64; LATENCY_BUCKETS_US.len()],
    pub count: u64,
    /// Sum of all observations, in microseconds.
    pub sum_us: u64,
}

/// The live counters behind [`RaftMetrics`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// The time from a proposal on this node to its reply.
    pub(crate) commit_latency: Latency,
    /// The duration of one sync of the log.
    pub(crate) sync_latency: Latency,
    /// See [`RaftMetrics::synced_writes`].
    pub(crate) synced_writes: AtomicU64,
    pub(crate) applied_entries: AtomicU64,
    pub(crate) apply_batches: AtomicU64,
    pub(crate) apply_panics: AtomicU64,
    pub(crate) snapshots_installed: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn read(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::Relaxed)
    }

    /// The commit latency and the sync latency, in that order.
    pub(crate) fn latencies(&self) -> (LatencySnapshot, LatencySnapshot) {
        (self.commit_latency.snapshot(), self.sync_latency.snapshot())
    }
}

/// A node's role in the raft cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    Stopped,
}

impl Role {
    /// The role as it appears in output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

/// A sample of the node's raft metrics.
#[derive(Debug, Clone)]
pub struct RaftMetrics {
    pub role: Role,
    pub term: u64,
    pub leader: Option<stratavore_model::NodeId>,
    /// Index of the last entry in the log; 0 when empty.
    pub last_log_index: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    pub last_applied: u64,
    /// Index of the newest snapshot; 0 when there is none.
    pub snapshot_index: u64,
    /// Index of the newest entry that was purged (deleted) from the start of the log; 0 when there is none.
    pub purged_index: u64,
    /// The time from a proposal on this node to its reply.
    pub commit_latency: LatencySnapshot,
    /// The duration of the log's syncs.
    pub sync_latency: LatencySnapshot,
    /// The number of writes (appends, votes and truncations) that were synced to disk. One sync can cover several writes, so this
    /// can exceed the number of syncs.
    pub synced_writes: u64,
    pub applied_entries: u64,
    /// The number of batches in which the entries were applied.
    pub apply_batches: u64,
    /// The number of commands that panicked while being applied, and were refused with `internal_error` (rule P23 in
    /// docs/internals/protocol.md). Any value above 0 is reported to operators as an alarm.
    pub apply_panics: u64,
    /// How many times this node's state was replaced by a snapshot from a leader.
    pub snapshots_installed: u64,
    /// Whether the reserve file exists. Its only purpose is to set disk space aside. When the disk is full, the node deletes the
    /// file to free that space (rule P26).
    pub reserve_present: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let latency = Latency::default();
        for us in [50, 150, 150, 9_000_000] {
            latency.observe(Duration::from_micros(us));
        }
        let snapshot = latency.snapshot();
        assert_eq!(snapshot.buckets[0], 1);
        assert_eq!(snapshot.buckets[1], 3);
        assert_eq!(snapshot.buckets[LATENCY_BUCKETS_US.len() - 1], 3);
        assert_eq!((snapshot.count, snapshot.sum_us), (4, 9_000_350));
    }
}
