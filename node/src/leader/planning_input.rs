//! Chooses hosts for the queued runners. The result is a *plan*. Each plan is made for a certain cluster time.
//!
//! This module does no I/O and reads no clock, so the leader's placement loop and the simulation tests can run the same code.

use std::time::Duration;

use stratavore_model::{Millis, State};
use stratavore_scheduler::{ENTRIES_MAX, Plan, View, plan_entries};
use stratavore_settings::timer::Timer;

use crate::leader::lease::Moment;

/// Estimates the cluster time between Raft entries (rule P4 in docs/internals/protocol.md). The estimate is the later of two times: this
/// node's wall clock, and the newest entry's timestamp plus the time elapsed since.
///
/// The wall clock alone is not enough. If it were set back, every back-off (the pause before a runner restarts) would last until
/// the clock had caught up.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClusterClock {
    /// The timestamp of the newest entry.
    newest_timestamp: Millis,
    /// The monotonic time at which that timestamp was first seen.
    first_seen_at: Moment,
}

impl ClusterClock {
    /// Returns the cluster time, given the newest entry's timestamp, this node's wall clock, and the
    /// current monotonic time.
    pub fn read(&mut self, newest_timestamp: Millis, wall: Millis, monotonic_now: Moment) -> Millis {
        if newest_timestamp != self.newest_timestamp {
            *self = Self { newest_timestamp, first_seen_at: monotonic_now };
        }
        let elapsed = monotonic_now.saturating_sub(self.first_seen_at);
        wall.max(newest_timestamp.plus(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// How long the leader waits for forgotten hosts after its Raft term begins (rule P30). A runner that is queued in the restored
/// state might already be running on such a host. So runners from before the restore are not placed until the forgotten hosts
/// have had time to connect. A disconnected host tries to reconnect at least once in this time.
pub const FORGOTTEN_HOSTS_WAIT: Moment = Duration::from_secs(15);

/// The result of one check of the queue.
#[derive(Debug)]
pub struct QueuePlan {
    pub plan: Plan,
    /// The time until a new plan is needed: until the next back-off ends, or the wait for forgotten hosts ends.
    pub replan_after: Option<Duration>,
    /// The cluster time for which the plan was made.
    pub cluster_time: Millis,
}

/// How much of [`FORGOTTEN_HOSTS_WAIT`] remains, if this cluster has to wait at all.
#[must_use]
pub fn remaining_host_wait(state: &State, term_age: Moment) -> Option<Duration> {
    Timer::ForgottenHosts
        .length(FORGOTTEN_HOSTS_WAIT)
        .checked_sub(term_age)
        .filter(|rest| !rest.is_zero() && state.might_have_forgotten_hosts())
}

/// Makes a plan, or returns `None` if no runner is queued. `term_age` is the time since the Raft term began. It also serves as
/// the monotonic time for `clock`.
pub fn plan_queue(
    clock: &mut ClusterClock,
    state: &State,
    wall: Millis,
    term_age: Moment,
) -> Option<QueuePlan> {
    let at = clock.read(state.now(), wall, term_age);
    let back_off_left =
        state.runners_in_back_off(at).next().map(|(until, _)| Duration::from_millis(until.since(at)));
    let host_wait = remaining_host_wait(state, term_age);
    let replan_after = back_off_left.into_iter().chain(host_wait).min();
    // `View` is the scheduler's input. `expecting_hosts(true)` holds back the runners from before a restore. The plan's
    // placements fill at most `ENTRIES_MAX` Raft entries.
    (state.queue().len() > 0).then(|| QueuePlan {
        plan: plan_entries(&View::of(state).expecting_hosts(host_wait.is_some()), at, ENTRIES_MAX),
        replan_after,
        cluster_time: at,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stratavore_model::{
        ClusterRecord, Incarnation, LeaseSettings, NEWEST_CLUSTER_VERSION, NodeId, Row, SecretBytes,
    };

    use super::*;

    #[test]
    fn p30_only_a_restored_cluster_waits_for_hosts_and_the_wait_is_limited() {
        // `raised_at_index` is the Raft index of the latest restore, or 0 if the cluster was never restored.
        let state = |raised_at_index| {
            let (ca_cert_der, ca_key_der) = (vec![], SecretBytes::new(vec![]));
            State::from_rows([Row::Cluster(Arc::new(ClusterRecord {
                id: "0123456789abcdef".parse().unwrap(),
                incarnation: Incarnation { n: 1, nonce: [0; 16] },
                created_at: Millis(1),
                lease: LeaseSettings::default(),
                ca_cert_der,
                ca_key_der,
                version: NEWEST_CLUSTER_VERSION,
                next_node: NodeId(2),
                raised_at_index,
                lost_period: None,
                maintenance: None,
                former_cas: vec![],
                ca_exposed_at_index: 0,
                has_store: false,
                resources: Default::default(),
                began_with_roles: false,
                began_with_task_hold: false,
                quotas: Default::default(),
                configured_quotas: String::new(),
            }))])
        };
        let second = Duration::from_secs(1);
        assert_eq!(remaining_host_wait(&state(0), second), None);
        assert_eq!(remaining_host_wait(&state(9), second), Some(FORGOTTEN_HOSTS_WAIT - second));
        assert_eq!(remaining_host_wait(&state(9), FORGOTTEN_HOSTS_WAIT), None);
    }

    #[test]
    fn p4_cluster_time_advances_while_the_wall_clock_is_behind() {
        let mut clock = ClusterClock::default();
        let monotonic = Duration::from_millis;
        assert_eq!(clock.read(Millis(1000), Millis(5000), monotonic(0)), Millis(5000));
        assert_eq!(clock.read(Millis(9000), Millis(5000), monotonic(100)), Millis(9000));
        assert_eq!(clock.read(Millis(9000), Millis(5010), monotonic(700)), Millis(9600));
        assert_eq!(clock.read(Millis(9600), Millis(5020), monotonic(800)), Millis(9600));
    }
}
