//! The planner's view of the state.

use stratavore_model::{HostId, HostLoad, HostRecord, HostState, Millis, RunnerRecord, State, parking};

use crate::preempt::Nominees;
use crate::score::Policy;

/// A read of the state, for one plan or explanation.
#[derive(Debug, Clone)]
pub struct View<'a> {
    pub(crate) state: &'a State,
    /// Hosts that are not removed, by id, with their load.
    pub(crate) hosts: Vec<(&'a HostRecord, HostLoad)>,
    /// Runners for which sessions are being parked; their capacity counts as taken.
    pub(crate) nominees: Nominees,
    /// The hosts' ids, contiguous for a quick search.
    ids: Vec<HostId>,
    pub(crate) policy: Policy,
    /// P26: the history has no space for the events that a start would produce.
    pub(crate) history_is_full: bool,
    /// P30: unknown hosts may still turn up, with runners from before a recovery.
    expects_hosts: bool,
}

impl<'a> View<'a> {
    /// The state as the planner sees it, with the default policy.
    #[must_use]
    pub fn of(state: &'a State) -> Self {
        let hosts: Vec<_> = state.hosts().filter(|host| host.state != HostState::Removed).collect();
        let nominees = Nominees::of(state);
        let (ids, hosts) =
            hosts.into_iter().map(|host| (host.id, (host, nominees.load(state, host.id)))).unzip();
        let history_is_full = state.backlog().is_full();
        Self { state, hosts, ids, nominees, policy: Policy::default(), history_is_full, expects_hosts: false }
    }

    /// The same view under another policy.
    #[must_use]
    pub fn with_policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// The same view while hosts that a recovery has forgotten have not had the time to turn up.
    #[must_use]
    pub fn expecting_hosts(mut self, expects_hosts: bool) -> Self {
        self.expects_hosts = expects_hosts;
        self
    }

    /// Where a host is in `hosts`.
    pub(crate) fn place_of(&self, id: HostId) -> Option<usize> {
        self.ids.binary_search(&id).ok()
    }

    /// Whether a runner waits for a host and for nothing else.
    pub(crate) fn may_start(&self, runner: &RunnerRecord, now: Millis) -> bool {
        let may_live =
            self.state.may_live_unlisted(runner) || (self.expects_hosts && self.state.is_from_before(runner));
        !may_live
            && runner.backs_off(now).is_none()
            && !self.nominees.has(runner)
            && !parking::waits_for_budget(self.state, runner)
    }
}
