//! Computes a placement plan for the queued runners, and the cluster time for which it is made. There is no
//! I/O and no clock here, so the leader's placement loop and the simulation run the same code.

use std::time::Duration;

use stratavore_model::{Millis, State};
use stratavore_scheduler::{ENTRIES_MAX, Plan, View, plan_entries};

use crate::leader::lease::Moment;

/// Estimates the cluster time between Raft entries. It is this node's wall clock or, if that is behind, the
/// newest entry's timestamp plus the time elapsed since (rule P4 in docs/protocol.md). Otherwise a clock that
/// was set back would prolong every back-off until it had caught up.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateClock {
    /// The timestamp of the newest entry.
    newest: Millis,
    /// The monotonic time at which that timestamp was first seen.
    since: Moment,
}

impl StateClock {
    /// Returns the cluster time, given the newest entry's timestamp, this node's wall clock, and the
    /// monotonic time `moment`.
    pub fn read(&mut self, newest: Millis, wall: Millis, moment: Moment) -> Millis {
        if newest != self.newest {
            *self = Self { newest, since: moment };
        }
        let passed = moment.saturating_sub(self.since);
        wall.max(newest.plus(u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// A restored cluster does not know the hosts that joined after its backup, and these *forgotten* hosts may still run its
/// runners. For this long after a term begins, runners from before the restore are not placed, so that such
/// hosts can connect (rule P30). An agent tries to reconnect at least this often.
pub const FORGOTTEN_HOSTS_WAIT: Moment = Duration::from_secs(15);

/// The result of one check of the queue.
#[derive(Debug)]
pub struct QueuePlan {
    pub plan: Plan,
    /// The time until a new plan is due, because a queued runner's back-off or the wait for forgotten hosts ends.
    pub due: Option<Duration>,
    /// The cluster time for which the plan was made.
    pub at: Millis,
}

/// How much of [`FORGOTTEN_HOSTS_WAIT`] remains, if this cluster has to wait at all.
fn remaining_host_wait(state: &State, moment: Moment) -> Option<Duration> {
    FORGOTTEN_HOSTS_WAIT.checked_sub(moment).filter(|rest| !rest.is_zero() && state.may_have_forgotten())
}

/// Makes a plan, or returns `None` if no runner is queued. `moment` is the time since the term began.
pub fn plan_queue(clock: &mut StateClock, state: &State, wall: Millis, moment: Moment) -> Option<QueuePlan> {
    let at = clock.read(state.now(), wall, moment);
    let back_off = state.backing_off(at).next().map(|(until, _)| Duration::from_millis(until.since(at)));
    let host_wait = remaining_host_wait(state, moment);
    let due = back_off.into_iter().chain(host_wait).min();
    (state.queue().len() > 0).then(|| QueuePlan {
        plan: plan_entries(&View::of(state).expecting_hosts(host_wait.is_some()), at, ENTRIES_MAX),
        due,
        at,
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
    fn p30_only_a_restored_cluster_waits_for_hosts_and_not_for_long() {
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
                maintenance: None,
                former_cas: vec![],
                ca_lost_at: 0,
                has_store: false,
                resources: Default::default(),
                began_with_roles: false,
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
    fn p4_state_time_goes_on_while_this_clock_is_behind() {
        let mut clock = StateClock::default();
        let later = Duration::from_millis;
        assert_eq!(clock.read(Millis(1000), Millis(5000), later(0)), Millis(5000));
        assert_eq!(clock.read(Millis(9000), Millis(5000), later(100)), Millis(9000));
        assert_eq!(clock.read(Millis(9000), Millis(5010), later(700)), Millis(9600));
        assert_eq!(clock.read(Millis(9600), Millis(5020), later(800)), Millis(9600));
    }
}
