//! P1: a second cluster next to the serving one. An operator has tried out a backup, or let a node that was only cut off continue alone,
//! so one node's address answers with another history, of a later incarnation. Hosts must stay with their own nodes for as long as those
//! serve.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_agent::sans_io::may_switch_incarnation;
use stratavore_model::command::RaiseIncarnation;
use stratavore_model::{Actor, Changes, Command, Entry, LogPosition, Millis, State};
use stratavore_node::sans_io::check_cluster;
use stratavore_proto::v1;

use super::clock::{MS, Ns, SECOND};
use super::mutant::Mutant;
use super::network::Spot;
use super::world::{What, World};

/// Interval between checks of which cluster serves which host.
const PULSE: Ns = 250 * MS;

/// For so long at least the node's place is taken.
const TRIED_MIN: Ns = 20 * SECOND;

/// A host that some node of its own could have answered for so long has no reason to leave.
const SERVED: Ns = 10 * SECOND;

/// A node that has not confirmed its state for longer answers no host.
const FRESH: Ns = 2 * SECOND;

/// The second cluster: one node.
#[derive(Debug)]
pub(super) struct Rival {
    /// The node at whose address it answers.
    place: usize,
    state: State,
    /// The last time at which none of a machine's own nodes could answer it.
    unserved: BTreeMap<usize, Ns>,
}

impl World {
    pub(super) fn found_rival(&mut self, node: usize, drawn: u64, lasts: Ns) {
        if self.rival.is_some() || self.voters().count() < 3 || !self.nodes[node].up {
            return;
        }
        let (index, mut state) = self.backup(drawn);
        let n = (self.log.mirror.incarnation() + 1).max(self.watched.incarnation + 1);
        self.watched.incarnation = n;
        let nonce = std::array::from_fn(|_| self.random.next().to_le_bytes()[0]);
        let raise = RaiseIncarnation { n, nonce, reason: "restore".into() };
        let (at, command) = (Millis(self.wall(0)), Command::RaiseIncarnation(raise));
        let entry = Entry { actor: Actor::System, request_id: None, at, term: None, command };
        let position = LogPosition { index: index + 1, term: self.log.term + 1 };
        stratavore_model::apply(&mut state, &mut Changes::new(), position, &entry);
        self.crash_node(node, lasts.max(TRIED_MIN));
        self.note(|| format!("a backup of index {index} is tried out in the place of node {}", node + 1));
        self.rival = Some(Rival { place: node, state, unserved: BTreeMap::new() });
        self.rival_pulse();
    }

    pub(super) fn is_rival(&self, node: usize) -> bool {
        self.rival.as_ref().is_some_and(|rival| rival.place == node)
    }

    /// It goes when the node is started again.
    pub(super) fn rival_pulse(&mut self) {
        let Some(mut rival) = self.rival.take().filter(|rival| !self.nodes[rival.place].up) else { return };
        // The nodes of a restore that it has not followed yet are not its own.
        let has_own = |machine: usize| self.machines[machine].disk.followed == self.log.mirror.incarnation();
        for machine in
            (0..self.machines.len()).filter(|machine| !(has_own(*machine) && self.is_served(*machine)))
        {
            rival.unserved.insert(machine, self.now);
        }
        self.rival = Some(rival);
        self.at(self.now + PULSE, What::RivalPulse);
    }

    pub(super) fn is_served(&self, machine: usize) -> bool {
        let subject = &self.machines[machine];
        let awake = subject.agent.is_some() && subject.suspended == 0 && subject.agent_paused == 0;
        awake
            && self.nodes.iter().enumerate().any(|(number, node)| {
                let answers = node.up && node.paused == 0 && self.now.saturating_sub(node.fresh_at) <= FRESH;
                answers && self.network.is_joined(Spot::Node(number), Spot::Machine(machine))
            })
    }

    /// The incarnation that a host's hello names: the one that it follows, or any if no node of that one has answered for a long time.
    pub(super) fn follows(&self, machine: usize) -> u64 {
        let subject = &self.machines[machine];
        let Some(agent) = &subject.agent else { return 0 };
        let silent = Duration::from_nanos(self.now.saturating_sub(agent.answered_at));
        let round = usize::try_from(agent.failures).is_ok_and(|failures| failures >= self.nodes.len());
        let lost = may_switch_incarnation(silent) && round;
        if lost || self.is(Mutant::LaterIncarnationWins) { 0 } else { subject.disk.followed }
    }

    /// A host has reached it; whether it stays with its own.
    pub(super) fn greet_rival(&mut self, machine: usize) {
        let (follows, connection) = (self.follows(machine), self.machines[machine].disk.connection + 1);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let hello = v1::Hello { follows, ..agent.core.hello(connection) };
        let Some(rival) = self.rival.take_if(|rival| check_cluster(&rival.state, &hello).is_ok()) else {
            return self.search_failed(machine);
        };
        // An operator notices and ends the trial: the effect of two clusters on one host is not simulated.
        let unserved = rival.unserved.get(&machine);
        if unserved.is_none_or(|unserved| self.now - unserved > SERVED) {
            let name = self.machines[machine].name.clone();
            self.broken("P1", format!("{name} leaves nodes that serve it for a later incarnation"));
        }
        self.search_failed(machine);
    }
}
