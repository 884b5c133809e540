//! Decides when a host is allowed to switch to a later incarnation of its cluster.
//!
//! A host *follows* one incarnation, and stays with it for as long as any node of that incarnation answers (rule P1 in
//! docs/internals/protocol.md). The mere existence of a later incarnation is no reason to switch. The later one could have been created
//! from a backup, or from a node that was cut off, while a quorum of the old nodes is still serving.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long all nodes of the followed incarnation must be silent before the host is allowed to switch. This is enough time for
/// several leader elections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the error `code`, with which a node has refused this host, proves that the node's incarnation still has a quorum. A
/// node can send the codes below only if it has a quorum. Such a refusal counts as an answer, and so keeps the host from
/// switching. Other refusals count as silence.
#[must_use]
pub fn proves_quorum(code: &str) -> bool {
    ["fenced", "stale_connection", "duplicate_host", "too_many"].contains(&code)
}

/// Whether the host is allowed to switch after all nodes of the followed incarnation have been silent for `silence_duration`.
#[must_use]
pub const fn may_switch_incarnation(silence_duration: Duration) -> bool {
    silence_duration.as_nanos() >= TIMEOUT.as_nanos()
}

/// Tracks when a node of the followed incarnation last answered this host's lease renewal (its heartbeat) or connection request.
/// A refusal counts as an answer if it [`proves_quorum`]. Clones share the value.
#[derive(Debug, Clone)]
pub(super) struct FollowedIncarnation {
    /// The time from which [`TIMEOUT`] is counted. It is in the future while the host pauses its renewals.
    timeout_start: Arc<Mutex<Instant>>,
}

impl FollowedIncarnation {
    /// Starts the timeout now, so that a host agent does not switch as soon as it has started.
    pub(super) fn new() -> Self {
        Self { timeout_start: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Records an ordinary answer, which restarts the timeout at once.
    pub(super) fn record_answer(&self) {
        self.record_idle_grant(Duration::ZERO);
    }

    /// Records an *idle grant*: an answer that allows an idle host to pause its renewals. The timeout starts after `pause`,
    /// because the host sends nothing until then and so expects no answer.
    pub(super) fn record_idle_grant(&self, pause: Duration) {
        *self.timeout_start.lock() = Instant::now() + pause;
    }

    /// Whether the nodes have been silent for so long that the host is allowed to switch.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out_at(Instant::now())
    }

    fn has_timed_out_at(&self, now: Instant) -> bool {
        let timeout_start = *self.timeout_start.lock();
        may_switch_incarnation(now.saturating_duration_since(timeout_start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p1_a_refusal_by_the_followed_cluster_counts_as_an_answer() {
        assert!(proves_quorum("duplicate_host") && proves_quorum("stale_connection"));
        assert!(!proves_quorum("unavailable"), "a node sends this code even without a quorum");
        assert!(!proves_quorum("later_incarnation"), "this code comes from a node of another incarnation");
    }

    #[test]
    fn p1_an_incarnation_times_out_when_none_of_its_nodes_answers() {
        let followed = FollowedIncarnation::new();
        let later = Instant::now() + TIMEOUT;
        assert!(!followed.has_timed_out() && followed.has_timed_out_at(later));
        followed.record_answer();
        assert!(
            !followed.has_timed_out_at(later - Duration::from_millis(1)),
            "an answer restarts the timeout"
        );
        followed.record_idle_grant(TIMEOUT);
        assert!(
            !followed.has_timed_out_at(later + TIMEOUT / 2),
            "the pause does not count towards the timeout"
        );
    }
}
