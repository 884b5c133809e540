//! The actions of the lease model, which can happen in any order. The leader's own `Leases` decides grants and
//! fences; the agent's own `AcceptedGrant` decides how long a process may run. An agent renews its host's lease
//! regularly, and the leader answers with a grant.
//!
//! Every action is optional, which covers lost messages and paused processes. A crashed
//! node is one that does nothing until it is elected, and then starts with empty timers like any other.

use stateright::{Model, Property};
use stratavore_agent::supervisor::{AcceptedGrant, DisconnectPolicy};
use stratavore_model::command::{ConfirmReboot, FenceHost};
use stratavore_model::state::query::GrantTerms;
use stratavore_model::{Command, LeaseBound};
use stratavore_node::sans_io::{Leases, Renewal, RenewalAnswer};

use super::world::{
    HOSTS, Host, HostRow, LEASE_MS, LEASE_STEPS, NODES, Node, Proposal, State, World, epoch, host_clock_ns,
    host_id, leader_clock,
};

/// A deliberate violation of one rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// No quorum round between renewal and grant (rule P5 in docs/internals/protocol.md).
    GrantWithoutQuorum,
    /// A lease lasts from the moment when its grant arrives (rule P5).
    LeaseFromReceipt,
    /// The wait before a fence counts from the term's first commit, even if there was a later renewal (rule P7).
    EitherClock,
    /// A new leader counts the silence before its term as if it had observed it (rule P7).
    NoWaitAfterElection,
    /// Renewals are granted while a fence is under way (rule P7).
    GrantAfterFenceProposal,
    /// A new leader keeps the previous leader's uncommitted proposal (rule P7).
    ForwardedFence,
    /// A leader that regains its quorum begins with new timers, and so forgets the fence that it has proposed (rules P7, P13).
    RestartForgetsFence,
    /// A new boot id is taken as proof that the runners of the old boot are dead (rule P8).
    NewBootIsDeath,
    /// A start order is accepted under any host epoch (rules P3, P10).
    LateOrder,
    /// An idle host, whose grant is old, counts the first deadline from the start order's arrival (rule P10).
    LeaseFromOrder,
    /// Nothing ends a process whose agent has stopped (rule P11).
    NoTimer,
    /// A host's clock is 5 % slow, although the protocol assumes at most 1 %.
    SlowClock,
}

#[derive(Debug)]
pub(crate) struct Protocol {
    pub(crate) mistake: Option<Mistake>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Half a lease goes by.
    TimePasses,
    /// The leader has no quorum for half a lease, and then regains it in the same term.
    QuorumLapses,
    /// `node` is elected with its neighbour's vote, so that each node votes, wins, or does not learn of the election.
    /// A pending proposal is either in the winner's log or permanently lost.
    Elected {
        node: usize,
        proposal_survives: bool,
    },
    ProposalIsCommitted,
    /// `node` grants the host's renewal.
    HostRenews {
        host: usize,
        node: usize,
    },
    GrantReachesHost(usize),
    RunnerIsPlaced {
        host: usize,
    },
    OrderReachesHost(usize),
    /// The host reports a new boot. Its old process may keep running, as happens when the host's disk was copied.
    HostBootsAnew(usize),
    HostConnects(usize),
}

impl Protocol {
    fn is(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn clock_ns(&self, steps: u64) -> u64 {
        host_clock_ns(steps, if self.is(Mistake::SlowClock) { 95 } else { 99 })
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::TimePasses => self.time_passes(world),
            Action::QuorumLapses => self.quorum_lapses(world),
            Action::Elected { node, proposal_survives } => self.elected(world, node, proposal_survives),
            Action::ProposalIsCommitted => {
                is_led(world).then(|| world.proposed.take())?.map(|proposal| world.applied.apply(proposal))
            }
            Action::HostRenews { host, node } => self.renew(world, host, node),
            Action::GrantReachesHost(host) => self.granted(world, host),
            Action::RunnerIsPlaced { host } => place(world, host),
            Action::OrderReachesHost(host) => self.start(world, host),
            Action::HostBootsAnew(host) => self.boot(world, host),
            Action::HostConnects(host) => connect(world, host),
        }
    }

    /// Advances time. The kernel kills a process at its deadline, even if its agent or shim is stopped or dead (rule P11).
    fn advance_time(&self, world: &mut World) {
        world.now += 1;
        let now_ns = self.clock_ns(world.now);
        for host in &mut world.hosts {
            host.deadline_ns.take_if(|deadline_ns| *deadline_ns <= now_ns && !self.is(Mistake::NoTimer));
        }
    }

    /// The leader checks no timer without its quorum, and the gap makes it restart them (rule P13).
    fn quorum_lapses(&self, world: &mut World) -> Option<()> {
        // The other bugs are found without lapses, in fewer states.
        self.mistake.is_none_or(|mistake| mistake == Mistake::RestartForgetsFence).then_some(())?;
        let leader = (0..NODES).find(|node| has_quorum(world, *node))?;
        self.advance_time(world);
        let now = leader_clock(world.now);
        let leases = world.nodes[leader].leases.as_mut()?;
        if self.is(Mistake::RestartForgetsFence) {
            *leases = Leases::new(now);
        }
        // All that it can propose now is the fence that it has proposed before.
        leases.on_tick(now, &world.applied);
        Some(())
    }

    fn time_passes(&self, world: &mut World) -> Option<()> {
        self.advance_time(world);
        let leader = (0..NODES).find(|node| has_quorum(world, *node));
        leader.map_or(Some(()), |leader| self.tick(world, leader))
    }

    /// Elects the node and commits the first entry of its term, which is when its timers start (rule P7).
    fn elected(&self, world: &mut World, node: usize, proposal_survives: bool) -> Option<()> {
        (proposal_survives <= world.proposed.is_some()).then_some(())?;
        if proposal_survives && let Some(proposal) = world.proposed {
            world.applied.apply(proposal);
        }
        world.proposed.take_if(|_| proposal_survives || !self.is(Mistake::ForwardedFence));
        let mut leases = Leases::new(leader_clock(world.now));
        if self.is(Mistake::NoWaitAfterElection) {
            let before = world.now - LEASE_STEPS;
            leases = Leases::new(leader_clock(before));
            let idle = State { placed_on: None, ..world.applied.clone() };
            (before + 1..world.now).for_each(|step| drop(tick(&mut leases, step, &idle)));
        }
        let term = world.nodes.iter().map(|node| node.term).max()? + 1;
        world.nodes[(node + 1) % NODES] = Node { term, leases: None };
        world.nodes[node] = Node { term, leases: Some(leases) };
        self.tick(world, node)
    }

    fn tick(&self, world: &mut World, node: usize) -> Option<()> {
        let leases = world.nodes[node].leases.as_mut()?;
        for command in tick(leases, world.now, &world.applied) {
            if self.is(Mistake::GrantAfterFenceProposal) {
                leases.on_proposal_outcome(&command, true);
            }
            let (id, host_epoch, reboot) = match command {
                Command::FenceHost(FenceHost { host, host_epoch, .. }) => (host, host_epoch, false),
                Command::ConfirmReboot(ConfirmReboot { host, host_epoch, .. }) => (host, host_epoch, true),
                _ => continue,
            };
            let host = (0..HOSTS).find(|host| host_id(*host) == id)?;
            world.proposed = Some(Proposal { host, host_epoch: host_epoch.index, reboot });
        }
        Some(())
    }

    /// A renewal arrives and is confirmed instantly, which is the worst case: its lease counts from when it
    /// was sent, the leader's timer from when it arrived (rule P5).
    fn renew(&self, world: &mut World, host: usize, node: usize) -> Option<()> {
        (has_quorum(world, node) || self.is(Mistake::GrantWithoutQuorum)).then_some(())?;
        let agent_epoch = world.hosts[host].epoch;
        let leases = world.nodes[node].leases.as_mut()?;
        let terms = GrantTerms {
            host_epoch: epoch(agent_epoch),
            ttl_ms: LEASE_MS,
            bound: LeaseBound::Bounded,
            extension_ms: 0,
            must_shorten_deadlines: false,
            maintenance_index: 0,
        };
        let renewal = Renewal {
            host: host_id(host),
            host_epoch: epoch(agent_epoch),
            bounded_phase: 0,
            applied_index: world.applied.index,
            received_at: leader_clock(world.now),
            terms: (world.applied.hosts[host].live == Some(agent_epoch)).then_some(terms),
        };
        let before = self.is(Mistake::EitherClock).then(|| leases.clone());
        let (answer, _) = leases.on_renewal(&renewal);
        if let Some(before) = before {
            *leases = before;
        }
        matches!(answer, RenewalAnswer::Grant { .. }).then(|| world.hosts[host].under_way = Some(world.now))
    }

    fn granted(&self, world: &mut World, host: usize) -> Option<()> {
        let host = &mut world.hosts[host];
        let sent = host.under_way.take()?;
        let from = if self.is(Mistake::LeaseFromReceipt) { world.now } else { sent };
        host.granted = host.granted.max(Some(from));
        host.deadline_ns = host.deadline_ns.map(|deadline_ns| deadline_ns.max(self.deadline_ns(from)));
        Some(())
    }

    /// Starts the process with a deadline from the newest grant, if the order names the agent's host epoch
    /// and the deadline has not passed (rule P10).
    fn start(&self, world: &mut World, host: usize) -> Option<()> {
        let now_ns = self.clock_ns(world.now);
        let (now, host) = (world.now, &mut world.hosts[host]);
        let epoch_matches = host.order.take()? == host.epoch || self.is(Mistake::LateOrder);
        let from = host.granted.map(|sent| if self.is(Mistake::LeaseFromOrder) { now } else { sent });
        let deadline_ns = self.deadline_ns(from?);
        (epoch_matches && host.deadline_ns.is_none() && deadline_ns > now_ns)
            .then(|| host.deadline_ns = Some(deadline_ns))
    }

    fn deadline_ns(&self, sent: u64) -> u64 {
        let lease_ns = LEASE_MS * 1_000_000;
        let granted = AcceptedGrant {
            renewal_sent_ns: self.clock_ns(sent),
            lease_ns,
            hold_extension_ns: 0,
            unbounded: false,
        };
        granted.first_deadline(DisconnectPolicy { keep: false, hold_ms: LEASE_MS }).ns()
    }

    /// The cluster learns that the host has rebooted. The runner is not replaced until the old boot has been silent
    /// for long enough (rule P8).
    fn boot(&self, world: &mut World, host: usize) -> Option<()> {
        // The other bugs are found without reboots, in a tenth of the states.
        let with_reboots = self.mistake.is_none_or(|mistake| mistake == Mistake::NewBootIsDeath);
        (with_reboots && is_led(world)).then_some(())?;
        let state = &mut world.applied;
        state.index += 1;
        let row = &mut state.hosts[host];
        let old = row.live.replace(state.index);
        if state.placed_on == Some(host) {
            row.rebooted = old.or(row.rebooted);
        }
        if self.is(Mistake::NewBootIsDeath) {
            state.placed_on.take_if(|on| *on == host);
            row.rebooted = None;
        }
        Some(())
    }
}

/// Ticks the timers twice in each step, because a leader that has not ticked for half a lease restarts them
/// (rule P13).
fn tick(leases: &mut Leases, now: u64, state: &State) -> Vec<Command> {
    let now = leader_clock(now);
    leases.on_tick(now - leader_clock(1) / 2, state);
    leases.on_tick(now, state)
}

/// Whether the node leads and a majority has voted in no later term, so that it can confirm its lead and
/// commit.
fn has_quorum(world: &World, node: usize) -> bool {
    let Node { term, leases } = &world.nodes[node];
    leases.is_some() && world.nodes.iter().filter(|other| other.term <= *term).count() > NODES / 2
}

fn is_led(world: &World) -> bool {
    (0..NODES).any(|node| has_quorum(world, node))
}

fn place(world: &mut World, host: usize) -> Option<()> {
    (is_led(world) && world.applied.placed_on.is_none()).then_some(())?;
    world.hosts[host].order = Some(world.applied.hosts[host].live?);
    world.applied.placed_on = Some(host);
    Some(())
}

/// Only an agent that has ended the runners of an earlier host epoch gets the current one (rule P3).
fn connect(world: &mut World, host: usize) -> Option<()> {
    let current = world.applied.hosts[host].live;
    (is_led(world) && current != Some(world.hosts[host].epoch)).then_some(())?;
    let state = &mut world.applied;
    state.index += u64::from(current.is_none());
    let epoch = current.unwrap_or(state.index);
    state.hosts[host].live = Some(epoch);
    let order = world.hosts[host].order.take();
    world.hosts[host] = Host { epoch, order, ..Host::default() };
    Some(())
}

pub(crate) const ONE_INCARNATION: &str = "never two incarnations of one runner";

impl Model for Protocol {
    type State = World;
    type Action = Action;

    /// A newly elected leader, two hosts with a fresh lease, and a start order in flight to the first host.
    fn init_states(&self) -> Vec<World> {
        let now = LEASE_STEPS;
        let mut nodes: [Node; NODES] = Default::default();
        nodes[0].leases = Some(Leases::new(leader_clock(now)));
        let row = |live| HostRow { live: Some(live), rebooted: None };
        let mut hosts = [1, 2].map(|epoch| Host { epoch, granted: Some(now), ..Host::default() });
        hosts[0].order = Some(1);
        let applied = State { index: 2, placed_on: Some(0), hosts: [row(1), row(2)] };
        let mut world = World { now, nodes, hosts, applied, proposed: None };
        self.tick(&mut world, 0);
        vec![world]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        use Action as A;
        actions.extend([A::TimePasses, A::QuorumLapses, A::ProposalIsCommitted]);
        for node in 0..NODES {
            actions.extend((0..HOSTS).map(|host| A::HostRenews { host, node }));
            actions.extend([true, false].map(|proposal_survives| A::Elected { node, proposal_survives }));
        }
        for host in 0..HOSTS {
            actions.extend([
                A::GrantReachesHost(host),
                A::RunnerIsPlaced { host },
                A::OrderReachesHost(host),
                A::HostBootsAnew(host),
                A::HostConnects(host),
            ]);
        }
    }

    fn next_state(&self, last: &World, action: Action) -> Option<World> {
        let mut world = last.clone();
        self.act(&mut world, action)?;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_INCARNATION, |_, world| {
                world.hosts.iter().filter(|host| host.deadline_ns.is_some()).count() < 2
            }),
            Property::<Self>::sometimes("a fence is followed by a replacement that runs", |_, world| {
                let runs = |host: usize| world.hosts[host].deadline_ns.is_some();
                (0..HOSTS).any(|host| world.applied.hosts[host].live.is_none() && runs(1 - host))
            }),
            Property::<Self>::sometimes("what ran before a boot lives on", |_, world| {
                let old = |host: usize| world.applied.hosts[host].rebooted == Some(world.hosts[host].epoch);
                (0..HOSTS).any(|host| old(host) && world.hosts[host].deadline_ns.is_some())
            }),
            // Hosts may renew at any time in this model, so it also covers idle hosts that renew less often.
            Property::<Self>::sometimes("an order meets a grant that is half a lease old", |_, world| {
                world.hosts.iter().any(|host| host.order.is_some() && host.granted == Some(world.now - 1))
            }),
            Property::<Self>::sometimes("a deposed leader believes to lead", |_, world| {
                (0..NODES).any(|node| world.nodes[node].leases.is_some() && !has_quorum(world, node))
            }),
            Property::<Self>::sometimes("an order arrives under a later host epoch", |_, world| {
                let late = |host: &Host| host.order.is_some_and(|order_epoch| order_epoch < host.epoch);
                world.hosts.iter().any(|host| late(host) && host.granted.is_some())
            }),
        ]
    }
}
