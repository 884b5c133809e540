//! Decides when a host may switch to a later incarnation of its cluster. The cluster's *incarnation* is a number that each restore or
//! forced recovery raises.
//!
//! A host *follows* one incarnation, and stays with it for as long as its nodes answer (rule P1 in docs/protocol.md). A later
//! incarnation is no reason to switch: it may have been created from a backup, or from a node that was cut off, while a quorum of the
//! old nodes is still serving.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long all nodes of the followed incarnation must be unresponsive before the host may switch: enough for several elections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a refusal with this code shows that the cluster is serving. It does if the refusal takes a quorum to decide.
#[must_use]
pub fn proves_quorum(code: &str) -> bool {
    ["fenced", "stale_connection", "duplicate_host", "too_many"].contains(&code)
}

/// Whether another incarnation may be followed when no node of the current one has answered for the time `silent`.
#[must_use]
pub const fn may_switch_incarnation(silent: Duration) -> bool {
    silent.as_nanos() >= TIMEOUT.as_nanos()
}

/// Tracks when a node of the followed incarnation last answered this host's lease renewal (its heartbeat) or connection request. A
/// refusal counts as an answer too. Clones share the value.
#[derive(Debug, Clone)]
pub(super) struct FollowedIncarnation {
    /// When the timeout starts. After an idle grant this is in the future.
    timeout_start: Arc<Mutex<Instant>>,
}

impl FollowedIncarnation {
    /// Starts the timeout now, so that a newly started agent also waits for the nodes of its incarnation.
    pub(super) fn new() -> Self {
        Self { timeout_start: Arc::new(Mutex::new(Instant::now())) }
    }

    pub(super) fn record_answer(&self) {
        self.record_idle_grant(Duration::ZERO);
    }

    /// Records an idle grant: an answer that lets this host pause its renewals. The timeout starts after the pause, since the host sends
    /// nothing until then.
    pub(super) fn record_idle_grant(&self, pause: Duration) {
        *self.timeout_start.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + pause;
    }

    /// Whether another incarnation may be followed.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out_at(Instant::now())
    }

    fn has_timed_out_at(&self, now: Instant) -> bool {
        let timeout_start = *self.timeout_start.lock().unwrap_or_else(PoisonError::into_inner);
        may_switch_incarnation(now.saturating_duration_since(timeout_start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p1_a_refusal_by_the_followed_cluster_counts_as_an_answer() {
        assert!(proves_quorum("duplicate_host") && proves_quorum("stale_connection"));
        assert!(!proves_quorum("unavailable"), "a node without a leader decides nothing");
        assert!(!proves_quorum("later_incarnation"), "that node is not of the followed incarnation");
    }

    #[test]
    fn p1_an_incarnation_times_out_when_none_of_its_nodes_answers() {
        let followed = FollowedIncarnation::new();
        let later = Instant::now() + TIMEOUT;
        assert!(!followed.has_timed_out() && followed.has_timed_out_at(later));
        followed.record_answer();
        assert!(!followed.has_timed_out_at(later - Duration::from_millis(1)), "since the last answer");
        followed.record_idle_grant(TIMEOUT);
        assert!(!followed.has_timed_out_at(later + TIMEOUT / 2), "an idle host has not asked meanwhile");
    }
}
