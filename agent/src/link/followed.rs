//! P1: a host stays with the incarnation that it follows for as long as its nodes answer. A later one may have been created from a
//! backup, or from a member that was cut off, while a quorum of the old nodes still serves.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long all its nodes must be unresponsive before another incarnation is followed: several elections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a refusal with this code is a decision of the cluster, which only a serving cluster can make.
#[must_use]
pub fn is_decision(code: &str) -> bool {
    ["fenced", "stale_connection", "duplicate_host", "too_many"].contains(&code)
}

/// Whether another incarnation may be followed when no node of the current one has answered for this long.
#[must_use]
pub const fn may_be_left(silent: Duration) -> bool {
    silent.as_nanos() >= TIMEOUT.as_nanos()
}

/// When a node of the followed incarnation last answered a renewal or a hello, even with a refusal. Shared by all dialers.
#[derive(Debug, Clone)]
pub(super) struct FollowedIncarnation {
    answered: Arc<Mutex<Instant>>,
}

impl FollowedIncarnation {
    /// A host that has just started gives the old nodes the same time.
    pub(super) fn new() -> Self {
        Self { answered: Arc::new(Mutex::new(Instant::now())) }
    }

    pub(super) fn has_answered(&self) {
        self.has_allowed(Duration::ZERO);
    }

    /// Records a reply that lets this host pause: while it sends no requests, no node counts as unresponsive.
    pub(super) fn has_allowed(&self, pause: Duration) {
        *self.answered.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + pause;
    }

    /// Whether another incarnation may be followed.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost_at(Instant::now())
    }

    fn is_lost_at(&self, now: Instant) -> bool {
        let answered = *self.answered.lock().unwrap_or_else(PoisonError::into_inner);
        may_be_left(now.saturating_duration_since(answered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p1_who_is_refused_by_his_own_cluster_has_had_an_answer() {
        assert!(is_decision("duplicate_host") && is_decision("stale_connection"));
        assert!(!is_decision("unavailable"), "a node without a leader decides nothing");
        assert!(!is_decision("later_incarnation"), "that one is not his own");
    }

    #[test]
    fn p1_an_incarnation_is_given_up_when_nobody_of_it_has_answered_for_long() {
        let followed = FollowedIncarnation::new();
        let later = Instant::now() + TIMEOUT;
        assert!(!followed.is_lost() && followed.is_lost_at(later));
        followed.has_answered();
        assert!(!followed.is_lost_at(later - Duration::from_millis(1)), "since the last answer");
        followed.has_allowed(TIMEOUT);
        assert!(!followed.is_lost_at(later + TIMEOUT / 2), "an idle host has not asked meanwhile");
    }
}
