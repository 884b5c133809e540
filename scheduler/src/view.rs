//! The part of the replicated state that planning and explaining work on.

use stratavore_model::session::parking;
use stratavore_model::{HostId, HostLoad, HostRecord, HostState, Millis, RunnerRecord, State};

use crate::preempt::Nominees;
use crate::score::Policy;

/// A borrowed state with some data computed from it, for one plan or explanation.
#[derive(Debug, Clone)]
pub struct View<'a> {
    pub(crate) state: &'a State,
    /// The hosts that are not removed, sorted by id, with their load.
    pub(crate) hosts: Vec<(&'a HostRecord, HostLoad)>,
    /// Waiting runners for which sessions are being preempted. The loads in `hosts` already include them.
    pub(crate) nominees: Nominees,
    /// The ids of `hosts`, in a compact list for fast binary search.
    ids: Vec<HostId>,
    pub(crate) policy: Policy,
    /// Whether the event log is too full for the events that a start would produce (rule P26 in docs/internals/protocol.md).
    pub(crate) history_is_full: bool,
    /// Whether hosts that joined after a restored backup may still connect. They may be running runners from before the restore, so those
    /// runners must not be placed yet (rule P30).
    pub(crate) expects_hosts: bool,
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

    /// Sets whether to wait for hosts that joined after a restored backup. The leader does so for a short time after each election.
    #[must_use]
    pub fn expecting_hosts(mut self, expects_hosts: bool) -> Self {
        self.expects_hosts = expects_hosts;
        self
    }

    /// The index of a host in `hosts`.
    pub(crate) fn index_of(&self, id: HostId) -> Option<usize> {
        self.ids.binary_search(&id).ok()
    }

    /// Whether a runner waits only for a host. It must not be possibly running from before a restore, waiting before a restart, waiting
    /// for preempted sessions to stop, waiting for a spending budget, or paused.
    pub(crate) fn may_start(&self, runner: &RunnerRecord, now: Millis) -> bool {
        let may_be_running = self.state.might_run_on_unreported_host(runner)
            || (self.expects_hosts && self.state.might_predate_recovery(runner));
        !may_be_running
            && !runner.run_details.is_paused
            && runner.backoff_until(now).is_none()
            && !self.nominees.has(runner)
            && !parking::waits_for_budget(self.state, runner)
    }
}
