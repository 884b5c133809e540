//! The `raft` section of the configuration: how soon an unresponsive leader is replaced, and how much of the
//! Raft log a node keeps (rule P19 in docs/internals/protocol.md).

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use stratavore_raft::{HEARTBEAT_MS, KEPT_LOG_ENTRIES, RaftTimings};

use crate::config::Problem;

/// If fewer entries were kept, a follower that is briefly unreachable in a busy cluster would need a whole snapshot.
const KEPT_LOG_ENTRIES_MIN: u64 = 1_000;
/// A larger number would have no effect, because the kept entries are also limited to 1 GiB.
const KEPT_LOG_ENTRIES_MAX: u64 = 10_000_000;

/// With a shorter interval, a busy leader would look dead.
const HEARTBEAT_MS_MIN: u64 = 50;
/// With a longer interval, a failed leader would not be replaced for ten seconds or more.
const HEARTBEAT_MS_MAX: u64 = 1_000;

/// Section `raft`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    /// The interval of the leader's heartbeats. Five to ten missed ones trigger an election.
    pub heartbeat_ms: u64,
    /// How many log entries are kept after a snapshot has included them, so that lagging followers can catch up from the log. At
    /// most 1 GiB is kept.
    pub kept_log_entries: u64,
}

impl Default for Raft {
    fn default() -> Self {
        Self { heartbeat_ms: HEARTBEAT_MS, kept_log_entries: KEPT_LOG_ENTRIES }
    }
}

impl Raft {
    pub(crate) fn timings(&self) -> RaftTimings {
        RaftTimings {
            kept_log_entries: self.kept_log_entries,
            ..RaftTimings::with_heartbeat(self.heartbeat_ms)
        }
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let settings = [
            ("raft.heartbeat_ms", self.heartbeat_ms, HEARTBEAT_MS_MIN..=HEARTBEAT_MS_MAX),
            ("raft.kept_log_entries", self.kept_log_entries, KEPT_LOG_ENTRIES_MIN..=KEPT_LOG_ENTRIES_MAX),
        ];
        let out_of_range = settings.into_iter().filter(|(_, value, bounds)| !bounds.contains(value));
        let problem = |(key, value, bounds): (&'static str, u64, RangeInclusive<u64>)| {
            Problem::new(key, format!("{value} is not between {} and {}", bounds.start(), bounds.end()))
        };
        out_of_range.map(problem).collect()
    }
}
