//! Replaces Raft in the simulation with one global log that all nodes read. It has elections, leaders that do
//! not know they were deposed, entries that are lost with a leader or survive it under their old term, and
//! proposals whose outcome is never reported. It keeps Raft's guarantees: one sequence of entries, one leader
//! per term, and followers that confirm a leadership check (a round) only for the real leader.

use std::rc::Rc;

use stratavore_model::{Changes, Entry, LogPosition, Millis, Reply, State};

use stratavore_node::sans_io::MemberInfo;

use super::clock::{MS, Ns, SECOND};
use super::invariants::{Step, i12_same_everywhere};
use super::mutant::{Mutant, Replica, apply};
use super::network::Endpoint;
use super::node::Ask;
use super::random::Random;
use super::world::{SimEvent, World};

/// A follower that lags by more than this many entries gets a snapshot, so its applied index jumps.
const SNAPSHOT_LAG: usize = 40;

/// How long a leader waits for answers to a leadership check before it gives up.
const ROUND_TIMEOUT: Ns = SECOND;

/// The worst-case time to sync a log on a disk that is overloaded, but not enough for raft to give up.
const SYNC_MAX: Ns = 3 * SECOND;

/// How long a leader without quorum waits before it tries again to commit.
const COMMIT_RETRY: Ns = 50 * MS;

/// One committed log entry.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) term: u64,
    /// `None` for the empty entry that a leader commits at the start of its term.
    pub(super) entry: Option<Rc<Entry>>,
    pub(super) reply: Option<Reply>,
    /// The digest that every node's state must have after this entry (rule I12 in docs/internals/protocol.md). Only
    /// some indexes have one.
    pub(super) digest: Option<[u8; 32]>,
}

/// The caller that proposed an entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Proposer {
    pub(super) node: usize,
    pub(super) life: u32,
    pub(super) call: u64,
}

#[derive(Debug)]
struct Pending {
    term: u64,
    entry: Rc<Entry>,
    from: Option<Proposer>,
}

/// The global log and the true leader.
#[derive(Debug)]
pub(super) struct Consensus {
    /// The committed entries; log index n is at position n - 1.
    pub(super) slots: Vec<Slot>,
    /// Entries in flight: appended by the current leader, but not yet committed.
    tail: Vec<Pending>,
    pub(super) leader: Option<usize>,
    pub(super) term: u64,
    /// Whether the leader has committed the first entry of its term.
    pub(super) began: bool,
    commit_due: bool,
    /// Raft's own list of voters and learners (rule P21).
    pub(super) members: Vec<MemberInfo>,
    silent_since: Option<Ns>,
    max_wait: Ns,
    /// The state after the last committed entry. It is updated before any node applies that entry.
    pub(super) mirror: State,
    pub(super) random: Random,
}

impl Consensus {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            slots: Vec::new(),
            tail: Vec::new(),
            leader: None,
            term: 1,
            began: false,
            commit_due: false,
            members: Vec::new(),
            silent_since: None,
            max_wait: 0,
            mirror: State::new(),
            random: Random::new(seed, "consensus"),
        }
    }

    pub(super) fn committed(&self) -> u64 {
        self.slots.len() as u64
    }

    fn election_timeout(&mut self) -> Ns {
        self.random.between(SECOND, 2 * SECOND)
    }

    /// Discards everything after `index`, as a restore from a backup does.
    pub(super) fn cut(&mut self, index: u64, mirror: State) {
        self.slots.truncate(usize::try_from(index).unwrap_or(0));
        self.tail.clear();
        self.mirror = mirror;
        self.leader = None;
        self.term += 1;
        self.began = false;
        self.commit_due = false;
    }
}

impl World {
    /// Whether `other` is running and the two nodes can reach each other.
    pub(super) fn hears(&self, node: usize, other: usize) -> bool {
        let running = self.nodes.get(other).is_some_and(|peer| peer.up && peer.paused == 0);
        other == node || (running && self.network.is_connected(Endpoint::Node(node), Endpoint::Node(other)))
    }

    /// Whether the node can exchange messages with a majority of the voters.
    pub(super) fn has_quorum(&self, node: usize) -> bool {
        let reachable = self.voters().filter(|other| self.hears(node, *other)).count();
        2 * reachable > self.voters().count()
    }

    /// Voters that could lead.
    fn able(&self) -> Vec<usize> {
        self.voters().filter(|node| self.can_serve(*node)).collect()
    }

    pub(super) fn can_serve(&self, node: usize) -> bool {
        self.nodes.get(node).is_some_and(|node| node.up && node.paused == 0) && self.has_quorum(node)
    }

    /// Updates each node's view of the leader. If the leader can serve, catches followers up; if not, holds an election after
    /// a timeout.
    pub(super) fn watch(&mut self) {
        for node in 0..self.nodes.len() {
            self.learn_leader(node);
        }
        if self.log.leader.is_some_and(|leader| self.can_serve(leader)) {
            self.log.silent_since = None;
            return self.catch_up();
        }
        let since = *self.log.silent_since.get_or_insert(self.now);
        if self.log.max_wait == 0 {
            self.log.max_wait = self.log.election_timeout();
        }
        if self.now - since < self.log.max_wait {
            return;
        }
        let able = self.able();
        if let Some(node) = self.log.random.pick(&able).copied() {
            let length = self.log.tail.len();
            let kept = self.log.random.index(length + 1);
            self.elect(node, kept);
        }
    }

    /// After a delay, a node learns who the leader is, and a deposed leader learns that it was deposed.
    fn learn_leader(&mut self, node: usize) {
        if !self.nodes[node].up || self.nodes[node].paused > 0 {
            return;
        }
        let leader = self.log.leader.filter(|_| self.log.began);
        let reached = leader.filter(|leader| {
            self.nodes[*leader].up && self.network.is_open(Endpoint::Node(*leader), Endpoint::Node(node))
        });
        if let Some(reached) = reached {
            self.nodes[node].view = Some(reached);
            self.nodes[node].heard_at = self.now;
        } else if self.now - self.nodes[node].heard_at > 2 * SECOND {
            self.nodes[node].view = None;
        }
        let led_term = self.nodes[node].leads();
        let deposed = led_term.is_some_and(|term| self.log.leader != Some(node) || term != self.log.term);
        let is_reached = (0..self.nodes.len()).any(|other| {
            other != node
                && self.nodes[other].up
                && self.nodes[other].paused == 0
                && self.network.is_open(Endpoint::Node(other), Endpoint::Node(node))
        });
        if deposed && is_reached && self.log.random.chance(400) {
            self.end_lead(node);
        }
    }

    /// Makes `node` the leader of a new term; `kept` of the entries in flight survive, under their old term.
    fn elect(&mut self, node: usize, kept: usize) {
        let same = self.log.leader == Some(node);
        if !same {
            self.log.tail.truncate(kept);
        }
        self.log.term += 1 + self.log.random.below(2);
        self.log.leader = Some(node);
        self.log.began = false;
        self.log.silent_since = None;
        self.log.max_wait = 0;
        self.log.commit_due = true;
        let term = self.log.term;
        self.note(|| format!("node {} leads term {term}", node + 1));
        if same {
            self.end_lead(node);
        }
        self.begin_lead(node, term);
        let after = self.delay() + self.commit_time();
        self.at(self.now + after, SimEvent::Commit(term));
    }

    /// Forces an election although none is needed. Half of them are orderly handovers, which lose no entry in flight.
    pub(super) fn depose(&mut self, random: u64) {
        let able = self.able();
        let Some(node) = able.get(usize::try_from(random % 7).unwrap_or(0) % able.len().max(1)).copied()
        else {
            return;
        };
        let length = self.log.tail.len();
        let kept = if random.is_multiple_of(2) { length } else { self.log.random.index(length + 1) };
        self.elect(node, kept);
    }

    /// The leader hands over to another node, which has every entry in flight.
    pub(super) fn hand_over(&mut self, to: usize) {
        self.elect(to, self.log.tail.len());
    }

    /// Appends an entry to the current leader's log, and schedules a commit.
    pub(super) fn append(&mut self, entry: Rc<Entry>, from: Option<Proposer>) {
        self.check_written(&entry);
        self.log.tail.push(Pending { term: self.log.term, entry, from });
        if !self.log.commit_due {
            self.log.commit_due = true;
            let (term, after) = (self.log.term, self.commit_time());
            self.at(self.now + after, SimEvent::Commit(term));
        }
    }

    /// Time until a majority has an entry on disk. A leadership check touches no disk.
    fn commit_time(&mut self) -> Ns {
        let slow = self.wrong.slow_log > 0 && self.log.random.chance(500);
        self.delay() + if slow { self.log.random.below(SYNC_MAX) } else { 0 }
    }

    /// Commits the entries in flight, if the leader of `term` still leads and has a quorum.
    pub(super) fn commit(&mut self, term: u64) {
        let Some(leader) = self.log.leader.filter(|_| term == self.log.term) else { return };
        if !self.can_serve(leader) {
            return self.at(self.now + COMMIT_RETRY, SimEvent::Commit(term));
        }
        self.log.commit_due = false;
        let mut committed = Vec::new();
        for Pending { term, entry, from } in std::mem::take(&mut self.log.tail) {
            self.commit_one(term, entry);
            committed.extend(from.map(|from| (from, self.log.committed())));
        }
        if !self.log.began {
            self.log.began = true;
            self.log.slots.push(Slot { term, entry: None, reply: None, digest: None });
        }
        let upto = self.log.committed();
        self.apply_upto(leader, upto);
        self.catch_up();
        for (from, index) in committed {
            self.acknowledge(leader, from, index);
        }
    }

    /// Sends the entry's index to the proposer's node, unless that answer gets lost.
    fn acknowledge(&mut self, leader: usize, from: Proposer, index: u64) {
        if self.nodes[from.node].life != from.life {
            return;
        }
        let lost = self.wrong.lost_answer > 0 && self.network.chance(300);
        let reaches = self.network.is_open(Endpoint::Node(leader), Endpoint::Node(from.node));
        if from.node == leader {
            self.at_node(leader, 0, SimEvent::Committed { call: from.call, index });
        } else if reaches && !lost && !self.is_dropped() {
            let after = self.delay();
            self.at_node(from.node, after, SimEvent::Committed { call: from.call, index });
        }
    }

    /// Commits the next log entry: applies it to the reference state (`mirror`), and checks every invariant.
    pub(super) fn commit_one(&mut self, term: u64, entry: Rc<Entry>) {
        let before = self.log.mirror.clone();
        let index = self.log.committed() + 1;
        let mut changes = Changes::new();
        let (mutant, replica) = (self.plan.mutant, Replica { number: 0, wall: Millis(self.wall(0)) });
        let at = LogPosition { index, term };
        let outcome = apply(mutant, replica, &mut self.log.mirror, &mut changes, at, &entry);
        self.log_entry(index, &entry, &outcome);
        let digest = i12_same_everywhere::expected(index, &mut self.log.mirror);
        for word in digest.iter().flat_map(|digest| digest.as_chunks().0) {
            self.story.mix(u64::from_le_bytes(*word));
        }
        self.log.slots.push(Slot {
            term,
            entry: Some(Rc::clone(&entry)),
            reply: Some(outcome.reply.clone()),
            digest,
        });
        self.check_step(&Step {
            index,
            before: &before,
            entry: &entry,
            outcome: &outcome,
            changes: &changes,
        });
        self.start_joined(&changes);
    }

    /// The appended entries that this node has not applied.
    pub(super) fn ahead_of(&self, node: usize) -> impl Iterator<Item = &Entry> {
        let applied = usize::try_from(self.nodes[node].applied).unwrap_or(usize::MAX);
        let committed = self.log.slots.iter().skip(applied).filter_map(|slot| slot.entry.as_deref());
        committed.chain(self.log.tail.iter().map(|pending| pending.entry.as_ref()))
    }

    /// Sends each reachable follower the committed entries that it lacks.
    fn catch_up(&mut self) {
        let Some(leader) = self.log.leader else { return };
        let committed = self.log.committed();
        for node in 0..self.nodes.len() {
            let lags = self.nodes[node].applied < committed && self.nodes[node].offered < committed;
            if node != leader
                && lags
                && self.nodes[node].up
                && self.network.is_connected(Endpoint::Node(leader), Endpoint::Node(node))
            {
                let after = self.delay();
                self.nodes[node].offered = committed;
                self.at_node(node, after, SimEvent::Apply(committed));
            }
        }
    }

    /// Applies entries at one node, and checks that its state matches the expected digests (rule I12).
    pub(super) fn apply_upto(&mut self, node: usize, upto: u64) {
        let (from, upto) = (self.nodes[node].applied, upto.min(self.log.committed()));
        if upto <= from {
            return;
        }
        let (mutant, replica) =
            (self.plan.mutant, Replica { number: node + 1, wall: self.wall_of_node(node) });
        let slots = &self.log.slots[usize::try_from(from).unwrap_or(0)..usize::try_from(upto).unwrap_or(0)];
        let sim_node = &mut self.nodes[node];
        let mut changes = Changes::new();
        let mut differs = None;
        for (at, slot) in (from + 1..).zip(slots) {
            if let Some(entry) = &slot.entry {
                let position = LogPosition { index: at, term: slot.term };
                apply(mutant, replica, &mut sim_node.state, &mut changes, position, entry);
            }
            if differs.is_none() && !i12_same_everywhere::holds(slot.digest, &mut sim_node.state) {
                differs = Some(at);
            }
        }
        sim_node.applied = upto;
        sim_node.offered = sim_node.offered.max(upto);
        let jumped = slots.len() > SNAPSHOT_LAG;
        if let Some(index) = differs {
            self.broken("I12", format!("node {} differs from the others at index {index}", node + 1));
        }
        self.on_applied(node, upto, &changes, jumped);
    }

    /// Starts a leadership check, which must precede every lease grant (rule P5). The followers answer
    /// according to who leads when the question reaches them.
    pub(super) fn ask_round(&mut self, node: usize, term: u64, ask: Ask) {
        let life = self.nodes[node].life;
        let after = self.delay();
        self.at(self.now + after, SimEvent::Round { node, life, term, ask });
    }

    pub(super) fn round(&mut self, node: usize, life: u32, term: u64, ask: Ask) {
        if self.nodes[node].life != life {
            return;
        }
        let leads = self.log.leader == Some(node) && self.log.term == term && self.log.began;
        let needs_quorum = ask == Ask::Begin || !self.is(Mutant::LeaseWithoutQuorum);
        let holds = !needs_quorum || (leads && self.has_quorum(node));
        let after = if holds { self.delay() } else { ROUND_TIMEOUT };
        self.at_node(node, after, SimEvent::RoundDone { term, ask, holds });
    }
}
