//! Simulates what a node does while it believes it is the leader: it answers lease renewals, fences silent
//! hosts and places runners. As in the real node, the lease loop waits for each of its proposals, and
//! confirms with a majority (a round) that it still leads before it answers renewals. A mutant is a bug that
//! the simulation injects on purpose.

use std::collections::VecDeque;

use stratavore_model::command::{Assign, Placement};
use stratavore_model::{Actor, Command, Entry, HostId, Millis, Reply};
use stratavore_node::sans_io::{
    ClusterClock, Leases, Moment, QueuePlan, RenewalDecision, RenewalReply, decide_renewal, plan_queue,
};
use stratavore_proto::v1;

use super::clock::{MS, Ns, SECOND};
use super::forget::Trims;
use super::link::LinkMessage;
use super::mutant::Mutant;
use super::network::Endpoint;
use super::node::{Ask, Done, Failure};
use super::world::{SimEvent, World};

/// How often the lease timers are checked during one lease, as in the real node.
const TICKS_PER_LEASE: u64 = 20;

/// Placement runs again after this long, for changes that only time causes: the end of a back-off.
const PLACE_TICK: Ns = SECOND;

/// Who waits for the answer to a renewal.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReplyTo {
    /// An agent of this node, by its link.
    Own(usize),
    Peer {
        node: usize,
        life: u32,
        ticket: u64,
    },
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) host: HostId,
    pub(super) renewal: v1::Renewal,
    pub(super) received: Ns,
    pub(super) reply: ReplyTo,
}

#[derive(Debug)]
enum LeaderTask {
    Decide(Request),
    Answer(ReplyTo, RenewalReply),
    Propose(Box<Command>),
}

/// The state of a node that believes it is the leader.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) term: u64,
    /// When the term began, by the node's own clock.
    origin: Ns,
    /// `None` until the first entry of this term is committed.
    leases: Option<Leases>,
    /// Used only by a mutant leader: timers that receive no renewals.
    pub(super) unrenewed: Option<Leases>,
    state_clock: ClusterClock,
    asking: bool,
    busy: bool,
    pub(super) requests: Vec<Request>,
    batch: Vec<Request>,
    tasks: VecDeque<LeaderTask>,
    tick_due: bool,
    assigning: bool,
    /// Whether speculative placements, proposed together with a launch, are in flight.
    pub(super) guessing: bool,
    placed_at: Ns,
    pub(super) trims: Trims,
    pub(super) pools: super::pool::PoolLoop,
}

impl Lead {
    /// Whether the first entry of its term is committed.
    pub(super) const fn has_begun(&self) -> bool {
        self.leases.is_some()
    }

    /// Converts a reading of the node's clock to the time since the term began.
    pub(super) fn moment(&self, clock_time: Ns) -> Moment {
        moment(clock_time, self.origin)
    }
}

impl World {
    pub(super) fn begin_lead(&mut self, node: usize, term: u64) {
        let origin = self.nodes[node].clock.at(self.now) - self.listened_before_ms() * MS;
        self.nodes[node].lead = Some(Lead {
            term,
            origin,
            leases: None,
            unrenewed: None,
            state_clock: ClusterClock::default(),
            asking: false,
            busy: false,
            requests: Vec::new(),
            batch: Vec::new(),
            tasks: VecDeque::new(),
            tick_due: false,
            assigning: false,
            guessing: false,
            placed_at: 0,
            trims: Trims::default(),
            pools: Default::default(),
        });
        self.ask_round(node, term, Ask::Begin);
        self.at_node(node, self.tick_interval(), SimEvent::LeaderTick);
        self.place(node);
    }

    pub(super) fn end_lead(&mut self, node: usize) {
        if let Some(lead) = self.nodes[node].lead.take() {
            self.note(|| format!("node {} leads term {} no longer", node + 1, lead.term));
            self.fail_own_calls(node);
        }
    }

    fn tick_interval(&self) -> Ns {
        self.plan.lease.ttl_ms * MS / TICKS_PER_LEASE
    }

    pub(super) fn propose_as_leader(
        &mut self,
        node: usize,
        command: Command,
        at: Option<Millis>,
        done: Done,
    ) {
        let at = at.unwrap_or_else(|| self.stamp(node));
        let term = self.nodes[node].leads();
        self.propose(node, Entry { actor: Actor::System, request_id: None, at, term, command }, done);
    }

    pub(super) fn round_done(&mut self, node: usize, term: u64, ask: Ask, still_leads: bool) {
        let now = self.nodes[node].clock.at(self.now);
        let Some(origin) = self.nodes[node].lead.as_ref().filter(|l| l.term == term).map(|l| l.origin) else {
            return;
        };
        let began = moment(now, origin);
        let clocks = (ask == Ask::Begin && still_leads).then(|| self.lease_clocks(node, began));
        let unrenewed = self.is(Mutant::EitherClock).then(|| Leases::new(began));
        let Some(lead) = &mut self.nodes[node].lead else { return };
        match (ask, still_leads) {
            (Ask::Begin, true) => (lead.leases, lead.unrenewed) = (clocks, unrenewed),
            (Ask::Begin, false) => return self.ask_round(node, term, Ask::Begin),
            (Ask::Renewals, still_leads) => {
                lead.asking = false;
                let batch = std::mem::take(&mut lead.batch);
                if still_leads {
                    lead.tasks.extend(batch.into_iter().map(LeaderTask::Decide));
                }
            }
        }
        self.lead_turn(node);
    }

    pub(super) fn leader_tick(&mut self, node: usize) {
        let pause = self.tick_interval();
        if let Some(lead) = &mut self.nodes[node].lead {
            lead.tick_due = true;
            self.follow_registry(node);
            self.check_table_limits(node);
            self.pool_turn(node);
            self.at_node(node, pause, SimEvent::LeaderTick);
            self.lead_turn(node);
            let (now, lead) = (self.now, self.nodes[node].lead.as_ref());
            if lead.is_some_and(|lead| now >= lead.placed_at + PLACE_TICK) {
                self.place(node);
            }
        }
    }

    /// Handles a renewal that has reached the node which its gateway believes to be the leader.
    pub(super) fn renewal_here(&mut self, node: usize, host: HostId, renewal: v1::Renewal, reply: ReplyTo) {
        let received = self.nodes[node].clock.at(self.now);
        if let Some(lead) = &mut self.nodes[node].lead {
            lead.requests.push(Request { host, renewal, received, reply });
            self.lead_turn(node);
        }
    }

    /// Runs the lease loop until it has to wait: first the queued tasks, then the timers, then a round for
    /// the waiting renewals.
    pub(super) fn lead_turn(&mut self, node: usize) {
        let forgets_fences = self.is(Mutant::GrantAfterFence);
        loop {
            let now = self.nodes[node].clock.at(self.now);
            // The real node confirms this with a round before it checks the timers (rule P13).
            let has_quorum = self.has_quorum(node);
            let subject = &mut self.nodes[node];
            let Some(lead) = subject.lead.as_mut().filter(|lead| !lead.busy && !lead.asking) else { return };
            let Some(leases) = &mut lead.leases else { return };
            if let Some(task) = lead.tasks.pop_front() {
                self.run_task(node, task);
            } else if lead.tick_due && has_quorum {
                lead.tick_due = false;
                let now = moment(now, lead.origin);
                let mut due = leases.on_tick(now, &subject.state);
                due.iter().filter(|_| forgets_fences).for_each(|due| leases.on_proposal_outcome(due, true));
                due.extend(lead.tick_unrenewed(now, &subject.state));
                lead.tasks.extend(due.into_iter().map(Box::new).map(LeaderTask::Propose));
            } else if !lead.requests.is_empty() {
                lead.batch = std::mem::take(&mut lead.requests);
                lead.asking = true;
                let term = lead.term;
                return self.ask_round(node, term, Ask::Renewals);
            } else {
                return;
            }
        }
    }

    fn run_task(&mut self, node: usize, task: LeaderTask) {
        match task {
            LeaderTask::Decide(Request { host, renewal, received, reply }) => {
                let subject = &mut self.nodes[node];
                let Some(lead) = &mut subject.lead else { return };
                let Some(leases) = &mut lead.leases else { return };
                let received = moment(received, lead.origin);
                let idle = self.plan.idle_renewals_per_second();
                let RenewalDecision { mark_reachable, answer, follow_up } =
                    decide_renewal(leases, &subject.state, subject.applied, host, renewal, received, idle);
                if let Some(command) = follow_up {
                    lead.tasks.push_front(LeaderTask::Propose(command.into()));
                }
                if let Some(payload) = answer {
                    lead.tasks.push_front(LeaderTask::Answer(reply, payload));
                }
                if let Some(command) = mark_reachable {
                    lead.tasks.push_front(LeaderTask::Propose(command.into()));
                }
            }
            LeaderTask::Answer(reply, payload) => self.answer_renewal(node, reply, payload),
            LeaderTask::Propose(command) => {
                let waits = !self.is(Mutant::GrantAfterFence);
                if let Some(lead) = &mut self.nodes[node].lead {
                    lead.busy = waits;
                }
                self.propose_as_leader(node, *command, None, Done::LeaderTask);
            }
        }
    }

    pub(super) fn task_done(&mut self, node: usize, entry: &Entry, outcome: &Result<Reply, Failure>) {
        let Some(lead) = self.nodes[node].lead.as_mut().filter(|lead| Some(lead.term) == entry.term) else {
            return;
        };
        lead.busy = false;
        if let Some(leases) = &mut lead.leases {
            leases.on_proposal_outcome(&entry.command, outcome.is_ok());
        }
        self.lead_turn(node);
    }

    fn answer_renewal(&mut self, node: usize, reply: ReplyTo, payload: RenewalReply) {
        self.check_renewal_reply(node, &payload);
        match reply {
            ReplyTo::Own(link) => self.send_to_agent(link, LinkMessage::from_reply(payload)),
            ReplyTo::Peer { node: peer, life, ticket } => {
                let open = self.network.is_open(Endpoint::Node(node), Endpoint::Node(peer));
                if self.nodes[peer].life != life || !open || self.is_dropped() {
                    return;
                }
                for _ in 0..=u32::from(self.is_doubled()) {
                    let after = self.relay_delay();
                    let payload = Box::new(payload.clone());
                    self.at_node(peer, after, SimEvent::RelayedAnswer { ticket, payload });
                }
            }
        }
    }

    /// Messages relayed between nodes may overtake each other during a reorder fault.
    pub(super) fn relay_delay(&mut self) -> Ns {
        let usual = self.delay();
        if self.wrong.reorder > 0 && self.network.chance(400) {
            usual + self.random.below(3 * SECOND)
        } else {
            usual
        }
    }

    /// Plans placements for the queued runners and proposes them, unless such a proposal is in flight.
    pub(super) fn place(&mut self, node: usize) {
        let (now, wall) = (self.nodes[node].clock.at(self.now), self.stamp(node));
        let subject = &mut self.nodes[node];
        let Some(lead) = subject.lead.as_mut().filter(|lead| !lead.assigning) else { return };
        lead.placed_at = self.now;
        let planned = plan_queue(&mut lead.state_clock, &subject.state, wall, moment(now, lead.origin));
        let Some(QueuePlan { plan, replan_after: _, cluster_time: at }) = planned else { return };
        let Some(entry) = plan.entries().next() else { return };
        lead.assigning = true;
        let placements = entry.iter().map(|&(runner, host)| Placement { runner, host }).collect();
        self.propose_as_leader(
            node,
            Command::Assign(Assign { placements, task_hold_ms: None }),
            Some(at),
            Done::Assign,
        );
    }

    pub(super) fn assign_done(&mut self, node: usize, entry: &Entry) {
        if let Some(lead) = self.nodes[node].lead.as_mut().filter(|lead| Some(lead.term) == entry.term) {
            lead.assigning = false;
            self.place_later(node);
        }
    }

    /// Plans again after a short pause. The real loop takes time, while this one would repeat a refused
    /// placement in the same instant.
    fn place_later(&mut self, node: usize) {
        self.at_node(node, 20 * MS, SimEvent::Place);
    }
}

fn moment(now: Ns, origin: Ns) -> Moment {
    Moment::from_nanos(now.saturating_sub(origin))
}
