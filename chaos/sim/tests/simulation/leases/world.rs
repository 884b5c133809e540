//! The state of the lease model: three nodes, two hosts, one runner, what the log records about them, and the
//! messages in flight. An agent renews its host's lease regularly, and the leader answers with a grant.
//!
//! Time advances in half leases. Each clock is as wrong as the rules allow, in the unsafe direction: two
//! steps are 0.99 leases to a host and 1.01 to a node, so a decision that is one step early is detected.

use std::time::Duration;

use stratavore_model::state::query::Coverable;
use stratavore_model::{Epoch, HostId, RunnerId};
use stratavore_node::sans_io::{HostView, LeaseState as Applied, Leases, Moment};

pub(crate) const NODES: usize = 3;
pub(crate) const HOSTS: usize = 2;

pub(crate) const LEASE_STEPS: u64 = 2;
const STEP_MS: u64 = 100;
/// The length of a lease, which is also how long the runner may live without contact.
pub(crate) const LEASE_MS: u64 = LEASE_STEPS * STEP_MS;
const NS_PER_MS: u64 = 1_000_000;

/// What a node's clock shows after `steps`.
pub(crate) fn leader_clock(steps: u64) -> Moment {
    Duration::from_millis(steps * STEP_MS * 101 / 100)
}

/// What a host's clock shows after `steps`, in ns, if it runs at `percent`.
pub(crate) const fn host_clock_ns(steps: u64, percent: u64) -> u64 {
    steps * STEP_MS * percent / 100 * NS_PER_MS
}

/// Host epochs are numbered by the index of the log entry that began them.
pub(crate) const fn epoch(index: u64) -> Epoch {
    Epoch { incarnation: 1, index }
}

pub(crate) fn host_id(host: usize) -> HostId {
    HostId::from_random([host as u8; HostId::LENGTH])
}

/// Times are in steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct World {
    pub(crate) now: u64,
    pub(crate) nodes: [Node; NODES],
    pub(crate) hosts: [Host; HOSTS],
    pub(crate) applied: State,
    /// An entry in the newest leader's log that is not known to be committed.
    pub(crate) proposed: Option<Proposal>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Node {
    /// The highest term it has voted in. This is stored on disk.
    pub(crate) term: u64,
    /// Its lease timers, while it believes it is the leader.
    pub(crate) leases: Option<Leases>,
}

/// What a leader proposes when a timer expires: a fence or, if `reboot` is set, to declare dead the runners
/// from before the host's reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) host: usize,
    pub(crate) host_epoch: u64,
    pub(crate) reboot: bool,
}

/// A host with its agent and the runner's process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// The host epoch as the agent knows it.
    pub(crate) epoch: u64,
    /// The send time of the renewal that the newest grant echoes.
    pub(crate) granted: Option<u64>,
    /// The same for a grant in flight.
    pub(crate) under_way: Option<u64>,
    /// The host epoch in a start order that is in flight.
    pub(crate) order: Option<u64>,
    /// The deadline of the runner's process; `None` if there is no process.
    pub(crate) deadline_ns: Option<u64>,
}

/// The replicated state, as far as it matters here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    /// The index of the newest entry that began a host epoch.
    pub(crate) index: u64,
    /// The runner's host; `None` while it waits to be placed.
    pub(crate) placed_on: Option<usize>,
    pub(crate) hosts: [HostRow; HOSTS],
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostRow {
    /// The current host epoch; `None` after a fence.
    pub(crate) live: Option<u64>,
    /// After a reboot, the earlier host epoch in which the runner was placed, until its lease has expired.
    pub(crate) rebooted: Option<u64>,
}

impl State {
    /// Applies the proposal, unless its host epoch is out of date.
    pub(crate) fn apply(&mut self, Proposal { host, host_epoch, reboot }: Proposal) {
        let row = &mut self.hosts[host];
        let current = if reboot { &mut row.rebooted } else { &mut row.live };
        if current.take_if(|current| *current == host_epoch).is_some() {
            self.placed_on.take_if(|on| *on == host);
        }
    }

    fn line(&self, host: HostId, rebooted: bool) -> Vec<Coverable> {
        let here = |on: &usize| host_id(*on) == host && self.hosts[*on].rebooted.is_some() == rebooted;
        let runner = RunnerId::from_random([0; RunnerId::LENGTH]);
        let coverable = |_| Coverable { runner, epoch: epoch(0), hold_ms: LEASE_MS };
        self.placed_on.filter(here).map(coverable).into_iter().collect()
    }
}

impl Applied for State {
    fn hosts(&self) -> Vec<HostView> {
        let view = |(host, row): (usize, &HostRow)| HostView {
            host: host_id(host),
            current_epoch: row.live.map(epoch),
            // Only reachable hosts can begin an outage, which postpones fences. Without it, they come as early as they can.
            is_reachable: false,
            // With only one runner, no fence needs a second entry.
            fenced_epoch: None,
            earlier_boot_epoch: row.rebooted.map(epoch),
            is_runner_list_missing: false,
            ttl_ms: LEASE_MS,
        };
        self.hosts.iter().enumerate().map(view).collect()
    }

    fn coverable_runners(&self, host: HostId) -> Vec<Coverable> {
        self.line(host, false)
    }

    fn runners_of_earlier_boots(&self, host: HostId) -> Vec<Coverable> {
        self.line(host, true)
    }

    fn hold_max_ms(&self) -> u64 {
        LEASE_MS
    }
}
