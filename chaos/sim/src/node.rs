//! A simulated control-plane node: its applied state, its proposals in flight (calls), and its reactions to
//! applied entries. An agent renews its host's lease regularly, and the leader answers with a grant. A mutant
//! is a bug that the simulation injects on purpose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use stratavore_model::{Changes, Entry, Epoch, HostId, NodeId, Reply, RowKey, RunnerId, SpkiHash, State};
use stratavore_node::sans_io::{ChangedRunners, Moment, SentState, VoterClocks};
use stratavore_proto::v1;

use super::clients::Question;
use super::clock::{Clock, MS, Ns, SECOND};
use super::consensus::Proposer;
use super::leader::Lead;
use super::network::Endpoint;
use super::world::{Scheduled, SimEvent, World};

/// As in raft's handle: the time until an outcome is declared unknown, and how long to look for a leader.
const PROPOSE_TIMEOUT: Ns = 10 * SECOND;
const LEADER_TIMEOUT: Ns = 5 * SECOND;

/// The pause before a proposal looks for a leader again.
const ROUTE_RETRY: Ns = 50 * MS;

/// A node's clock reading when the world begins: large enough that subtracting a duration never underflows.
const UP_BEFORE: Ns = 3_600 * SECOND;

/// Why a leader asks its followers to confirm that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ask {
    /// To commit the first entry of its term (rule P7 in docs/internals/protocol.md).
    Begin,
    /// To answer the waiting lease renewals (rule P5).
    Renewals,
}

/// Who waits for the outcome of a proposal.
#[derive(Debug)]
pub(super) enum Done {
    Nobody,
    Hello {
        link: usize,
        host: HostId,
        known: BTreeSet<(RunnerId, Epoch)>,
        connection: u64,
    },
    Reports,
    LeaderTask,
    /// A deletion of old data, with the time at which the leader decided on it.
    Trim(Moment),
    Assign,
    Pool,
    /// For the speculative placements that were proposed with a launch.
    Guess,
    Forgotten(HostId, SpkiHash),
    Client {
        client: usize,
        attempt: u32,
        question: Box<Question>,
        until: Ns,
    },
}

/// Why a proposal has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// Nothing was written.
    NotLeader,
    /// The entry may or may not have been written.
    Unknown,
}

#[derive(Debug)]
struct Call {
    done: Done,
    entry: Rc<Entry>,
    since: Ns,
    index: Option<u64>,
    /// Another search for a leader is scheduled.
    routing: bool,
    /// The entry got its timestamp before this node became leader.
    stamped_before: bool,
}

/// One agent's connection to this node.
#[derive(Debug)]
pub(super) struct AgentLink {
    pub(super) link: usize,
    pub(super) host_epoch: Epoch,
    pub(super) connection: u64,
}

/// Reports that wait to be proposed.
#[derive(Debug)]
pub(super) struct Reports {
    pub(super) link: usize,
    pub(super) host: HostId,
    pub(super) host_epoch: Epoch,
    pub(super) connection: u64,
    pub(super) observations: Vec<v1::Observation>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) up: bool,
    /// It was removed, and will not be started again.
    pub(super) retired: bool,
    /// Counts the restarts of its process, so that events for an earlier process are dropped.
    pub(super) life: u32,
    pub(super) paused: u32,
    pub(super) backlog: Vec<Scheduled>,
    pub(super) clock: Clock,
    pub(super) ahead_ms: i64,
    /// When its wall clock was last changed while it was off by more than the tolerated skew.
    pub(super) was_off_at: Option<Ns>,
    pub(super) clocks: VoterClocks,
    /// When it next asks for the others' clocks.
    pub(super) clocks_at: Ns,
    pub(super) max_version: u32,
    pub(super) state: State,
    pub(super) applied: u64,
    /// Entries up to this index are in flight.
    pub(super) offered: u64,
    /// The leader, as far as this node knows.
    pub(super) view: Option<usize>,
    /// When it last heard from the leader.
    pub(super) heard_at: Ns,
    pub(super) lead: Option<Lead>,
    calls: BTreeMap<u64, Call>,
    calls_made: u64,
    pub(super) sent_state: SentState,
    pub(super) agents: BTreeMap<HostId, AgentLink>,
    /// Renewals relayed to the leader, by ticket: whose connection the answer is for.
    pub(super) tickets: BTreeMap<u64, usize>,
    pub(super) tickets_made: u64,
    /// Used only by a mutant gateway: the last grant of each host.
    pub(super) grants: BTreeMap<HostId, v1::Grant>,
    pub(super) reports: VecDeque<Reports>,
    /// The reports that are currently being proposed, and since when.
    pub(super) reporting: Vec<Reports>,
    pub(super) reporting_since: Ns,
    /// When its state was last known to be current (rule P17).
    pub(super) fresh_at: Ns,
    pub(super) stale: bool,
    pub(super) resync_at: Ns,
    /// It has told its agents to connect elsewhere, because it has no contact with a leader.
    pub(super) sent_away: bool,
}

impl Node {
    /// Node number `node` in a cluster of `count` nodes, with a clock rate error of `ppm` parts per million.
    pub(super) fn new(node: usize, count: usize, ppm: i64) -> Self {
        let mut clocks = VoterClocks::new(node_id(node));
        clocks.set_voters((0..count).map(node_id).collect());
        Self {
            up: true,
            retired: false,
            life: 0,
            paused: 0,
            backlog: Vec::new(),
            clock: Clock::new(UP_BEFORE, 0, ppm),
            ahead_ms: 0,
            was_off_at: None,
            clocks,
            clocks_at: 0,
            max_version: 0,
            state: State::new(),
            applied: 0,
            offered: 0,
            view: None,
            heard_at: 0,
            lead: None,
            calls: BTreeMap::new(),
            calls_made: 0,
            sent_state: SentState::default(),
            agents: BTreeMap::new(),
            tickets: BTreeMap::new(),
            tickets_made: 0,
            grants: BTreeMap::new(),
            reports: VecDeque::new(),
            reporting: Vec::new(),
            reporting_since: 0,
            fresh_at: 0,
            stale: false,
            resync_at: 0,
            sent_away: false,
        }
    }

    /// The term in which this node believes that it is the leader, if any.
    pub(super) fn leads(&self) -> Option<u64> {
        self.lead.as_ref().map(|lead| lead.term)
    }
}

/// The id of the node at this index; ids start at 1.
pub(super) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl World {
    pub(super) fn node_turn(&mut self, node: usize, what: SimEvent) {
        match what {
            SimEvent::Apply(upto) => {
                self.nodes[node].offered = 0;
                self.apply_upto(node, upto);
            }
            SimEvent::Forwarded { from, life, call } => self.forwarded(node, from, life, call),
            SimEvent::Repeated(entry) => self.repeated(node, entry),
            SimEvent::NotLeader(call) => {
                self.nodes[node].view = None;
                self.route_later(node, call);
            }
            SimEvent::Committed { call, index } => self.committed(node, call, index),
            SimEvent::CallRoute(call) => {
                if let Some(call) = self.nodes[node].calls.get_mut(&call) {
                    call.routing = false;
                }
                self.route(node, call);
            }
            SimEvent::CallTimeout(call) => self.finish(node, call, Err(Failure::Unknown)),
            SimEvent::RoundDone { term, ask, holds } => self.round_done(node, term, ask, holds),
            SimEvent::ProviderAnswer(step) => self.provider_answered(node, *step),
            SimEvent::LeaderTick => self.leader_tick(node),
            SimEvent::Place => self.place(node),
            SimEvent::ReportsRetry => self.propose_reporting(node),
            SimEvent::Refused(host, spki) => self.refused(node, host, spki),
            SimEvent::NodePulse => self.node_pulse(node),
            SimEvent::Relayed { from, life, ticket, host, renewal } => {
                self.relayed(node, (from, life, ticket), host, *renewal);
            }
            SimEvent::RelayedAnswer { ticket, payload } => self.relayed_answer(node, ticket, *payload),
            SimEvent::Up { link, payload } => self.receive_from_agent(node, link, *payload),
            SimEvent::NodeLinkGone(link) => self.agent_gone(node, link),
            SimEvent::ClientAsks { client, attempt } => self.client_asks(node, client, attempt),
            SimEvent::CheckReset(lowered) => self.check_reset(node, lowered),
            _ => {}
        }
    }

    /// Proposes at this node; the outcome is passed to [`World::answered`].
    pub(super) fn propose(&mut self, node: usize, mut entry: Entry, done: Done) {
        self.stamp_entry(node, &mut entry);
        let subject = &mut self.nodes[node];
        let stamped_before = subject.lead.is_none();
        subject.calls_made += 1;
        let call = subject.calls_made;
        subject.calls.insert(
            call,
            Call {
                done,
                entry: Rc::new(entry),
                since: self.now,
                index: None,
                routing: false,
                stamped_before,
            },
        );
        self.at_node(node, PROPOSE_TIMEOUT, SimEvent::CallTimeout(call));
        self.route(node, call);
    }

    /// Routes to this node if it believes it leads, else to the node it considers the leader. A proposal that
    /// names a term is never forwarded (rule P7).
    fn route(&mut self, node: usize, number: u64) {
        let Some(call) = self.nodes[node].calls.get(&number) else { return };
        let (mut entry, since, stamped_before) = (Rc::clone(&call.entry), call.since, call.stamped_before);
        if let Some(term) = self.nodes[node].leads() {
            // In an old term the entry goes to a log that will be discarded, and the proposer is not told.
            if self.log.leader == Some(node) && self.log.term == term {
                if stamped_before {
                    self.stamp_entry(node, Rc::make_mut(&mut entry));
                }
                if entry.term.is_some() && self.is_doubled() {
                    let after = self.random.below(PROPOSE_TIMEOUT);
                    self.at_node(node, after, SimEvent::Repeated(Rc::clone(&entry)));
                }
                let life = self.nodes[node].life;
                self.append(entry, Some(Proposer { node, life, call: number }));
            }
            return;
        }
        if entry.term.is_some() {
            return self.finish(node, number, Err(Failure::NotLeader));
        }
        let view = self.nodes[node].view.filter(|leader| *leader != node);
        if let Some(leader) = view
            && self.network.is_open(Endpoint::Node(node), Endpoint::Node(leader))
        {
            let life = self.nodes[node].life;
            for _ in 0..=u32::from(self.is_doubled()) {
                if !self.is_dropped() {
                    let after = self.delay();
                    self.at_node(leader, after, SimEvent::Forwarded { from: node, life, call: number });
                }
            }
            return;
        }
        if self.now - since >= LEADER_TIMEOUT {
            return self.finish(node, number, Err(Failure::NotLeader));
        }
        self.route_later(node, number);
    }

    fn route_later(&mut self, node: usize, number: u64) {
        let call = self.nodes[node].calls.get_mut(&number);
        if call.is_some_and(|call| !std::mem::replace(&mut call.routing, true)) {
            self.at_node(node, ROUTE_RETRY, SimEvent::CallRoute(number));
        }
    }

    /// Retrying a proposal whose answer is late puts it in the log twice, with other entries in between.
    fn repeated(&mut self, node: usize, entry: Rc<Entry>) {
        if self.log.leader == Some(node) && entry.term == Some(self.log.term) {
            self.append(entry, None);
        }
    }

    fn forwarded(&mut self, node: usize, from: usize, life: u32, number: u64) {
        let Some(call) = self.nodes[from].calls.get(&number).filter(|_| self.nodes[from].life == life) else {
            return;
        };
        let mut entry = Entry::clone(&call.entry);
        match self.nodes[node].leads() {
            Some(term) if self.log.leader == Some(node) && self.log.term == term => {
                self.stamp_entry(node, &mut entry);
                self.append(Rc::new(entry), Some(Proposer { node: from, life, call: number }));
            }
            Some(_) => {}
            None if self.network.is_open(Endpoint::Node(node), Endpoint::Node(from)) => {
                let after = self.delay();
                self.at_node(from, after, SimEvent::NotLeader(number));
            }
            None => {}
        }
    }

    fn committed(&mut self, node: usize, number: u64, index: u64) {
        if index <= self.nodes[node].applied {
            return self.reply(node, number, index);
        }
        if let Some(call) = self.nodes[node].calls.get_mut(&number) {
            call.index = Some(index);
        }
    }

    fn reply(&mut self, node: usize, number: u64, index: u64) {
        let slot = usize::try_from(index - 1).ok().and_then(|at| self.log.slots.get(at));
        let reply = slot.and_then(|slot| slot.reply.clone());
        self.finish(node, number, reply.ok_or(Failure::Unknown));
    }

    fn finish(&mut self, node: usize, number: u64, outcome: Result<Reply, Failure>) {
        if let Some(call) = self.nodes[node].calls.remove(&number) {
            self.answered(node, call.done, &call.entry, outcome);
        }
    }

    /// Delivers the outcome to the proposer.
    fn answered(&mut self, node: usize, done: Done, entry: &Entry, outcome: Result<Reply, Failure>) {
        match done {
            Done::Nobody => {}
            Done::Hello { link, host, known, connection } => {
                self.hello_done(node, link, host, known, connection, outcome);
            }
            Done::Reports => self.reports_done(node, outcome),
            Done::LeaderTask => self.task_done(node, entry, &outcome),
            Done::Trim(at) => {
                let index = outcome.map(|_| self.nodes[node].applied);
                self.trim_done(node, entry.term, at, index);
            }
            Done::Pool => self.pool_step_done(node, entry, &outcome),
            Done::Assign => self.assign_done(node, entry),
            Done::Guess => self.guess_done(node, entry),
            Done::Forgotten(host, spki) => self.forgotten_done(node, host, spki, outcome.map(drop)),
            Done::Client { client, attempt, question, until } => {
                self.question_done(node, (client, attempt), *question, until, outcome);
            }
        }
    }

    /// Proposals of a deposed leader have an unknown outcome.
    pub(super) fn fail_own_calls(&mut self, node: usize) {
        let numbers: Vec<u64> = self.nodes[node].calls.keys().copied().collect();
        for number in numbers {
            if self.nodes[node].calls.get(&number).is_some_and(|call| call.index.is_none()) {
                self.at_node(node, 20 * MS, SimEvent::CallTimeout(number));
            }
        }
    }

    /// Reacts to newly applied entries: answers proposers, updates agents and plans placements.
    pub(super) fn on_applied(&mut self, node: usize, index: u64, changes: &Changes, jumped: bool) {
        let mut touched = ChangedRunners { index, is_incomplete: jumped, ..ChangedRunners::default() };
        for (key, _) in changes.row_refs() {
            if let RowKey::Runner(id) = key {
                touched.runners.insert(*id);
            }
        }
        let waiting: Vec<(u64, u64)> = self.nodes[node]
            .calls
            .iter()
            .filter_map(|(number, call)| Some((*number, call.index.filter(|at| *at <= index)?)))
            .collect();
        for (number, at) in waiting {
            self.reply(node, number, at);
        }
        self.dispatch(node, &touched);
        self.cut_removed(node);
        self.place(node);
    }

    pub(super) fn crash_node(&mut self, node: usize, lasts: Ns) {
        if !self.nodes[node].up {
            return;
        }
        self.note(|| format!("node {} dies", node + 1));
        if self.log.leader == Some(node) {
            // A restarted leader has to be elected again.
            self.log.leader = None;
        }
        let subject = &mut self.nodes[node];
        subject.life += 1;
        subject.up = false;
        subject.backlog.clear();
        subject.lead = None;
        subject.calls.clear();
        subject.agents.clear();
        subject.tickets.clear();
        subject.grants.clear();
        subject.reports.clear();
        subject.reporting.clear();
        subject.sent_state = SentState::default();
        subject.view = None;
        subject.offered = 0;
        let after = self.down_for(lasts);
        let life = self.nodes[node].life;
        self.at(self.now + after, SimEvent::NodeStart { node, life });
        self.node_links_die(node);
    }

    /// Restarts the node's process with its existing data.
    pub(super) fn start_node(&mut self, node: usize, life: u32) {
        let subject = &self.nodes[node];
        if subject.life != life || subject.up || subject.retired {
            return;
        }
        self.note(|| format!("node {} starts", node + 1));
        let now = self.now;
        let rebuilt = self.log.random.chance(500);
        let subject = &mut self.nodes[node];
        subject.up = true;
        subject.heard_at = now;
        subject.fresh_at = 0;
        subject.sent_away = false;
        // A state rebuilt from the stored rows alone must be the same (rule P24).
        if rebuilt {
            subject.state = State::from_rows(subject.state.rows().collect::<Vec<_>>());
        }
        self.at_node(node, 300 * MS, SimEvent::NodePulse);
        self.announce(node);
    }

    pub(super) fn pause_node(&mut self, node: usize, on: bool) {
        let subject = &mut self.nodes[node];
        if on {
            subject.paused += 1;
        } else if subject.paused > 0 {
            subject.paused -= 1;
            if subject.paused == 0 {
                let backlog = std::mem::take(&mut subject.backlog);
                self.resume(backlog);
            }
        }
    }

    /// Changes the rate of the node's clock from now on.
    pub(super) fn change_rate(&mut self, node: usize, random: u64) {
        let reading = self.nodes[node].clock.at(self.now);
        let max = super::plan::CLOCK_PPM_MAX;
        let ppm = i64::try_from(random % 3).unwrap_or(0) * max - max;
        self.nodes[node].clock = Clock::new(reading, self.now, ppm);
    }
}
