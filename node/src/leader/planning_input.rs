//! The sans-I/O logic of placement: the state time that it plans at, and the plan.

use std::time::Duration;

use stratavore_model::{Millis, State};
use stratavore_scheduler::{ENTRIES_MAX, Plan, View, plan_entries};

use crate::leader::lease::Moment;

/// State time between entries: this node's clock or, if that is behind (P4), the newest entry's time plus the time elapsed since.
/// Otherwise back-offs would last until a clock that was set back has caught up.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateClock {
    newest: Millis,
    since: Moment,
}

impl StateClock {
    /// The current state time, given the newest entry's stamp `newest`, this node's clock `wall`, and `moment`.
    pub fn read(&mut self, newest: Millis, wall: Millis, moment: Moment) -> Millis {
        if newest != self.newest {
            *self = Self { newest, since: moment };
        }
        let passed = moment.saturating_sub(self.since);
        wall.max(newest.plus(u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// P30: for this long after a term begins, hosts that a recovery has forgotten may turn up, and runners from before the recovery wait.
/// An agent that is looking for its nodes is never silent for longer.
pub const FORGOTTEN_HOSTS_WAIT: Moment = Duration::from_secs(15);

/// The result of one check of the queue.
#[derive(Debug)]
pub struct PlanningInput {
    pub plan: Plan,
    /// Time until the next queued runner has finished its back-off, or its wait for hosts that may turn up.
    pub due: Option<Duration>,
    /// The state time that all of this refers to.
    pub at: Millis,
}

/// For how long yet.
fn expects_hosts(state: &State, moment: Moment) -> Option<Duration> {
    FORGOTTEN_HOSTS_WAIT.checked_sub(moment).filter(|rest| !rest.is_zero() && state.may_have_forgotten())
}

/// A plan; `None` when nothing is queued. `moment`: since the beginning of the term.
pub fn planning_input(
    clock: &mut StateClock,
    state: &State,
    wall: Millis,
    moment: Moment,
) -> Option<PlanningInput> {
    let at = clock.read(state.now(), wall, moment);
    let backs_off = state.backing_off(at).next().map(|(until, _)| Duration::from_millis(until.since(at)));
    let expects = expects_hosts(state, moment);
    let due = backs_off.into_iter().chain(expects).min();
    (state.queue().len() > 0).then(|| PlanningInput {
        plan: plan_entries(&View::of(state).expecting_hosts(expects.is_some()), at, ENTRIES_MAX),
        due,
        at,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stratavore_model::{
        COMMAND_VERSION, ClusterRecord, Incarnation, LeaseNumbers, NodeId, Row, SecretBytes,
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
                lease: LeaseNumbers::default(),
                ca_cert_der,
                ca_key_der,
                version: COMMAND_VERSION,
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
        assert_eq!(expects_hosts(&state(0), second), None);
        assert_eq!(expects_hosts(&state(9), second), Some(FORGOTTEN_HOSTS_WAIT - second));
        assert_eq!(expects_hosts(&state(9), FORGOTTEN_HOSTS_WAIT), None);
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
