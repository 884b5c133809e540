//! Simulates a second cluster (the rival) next to the serving one. An operator has tried out a backup, or let a node that
//! was only cut off continue alone, so one node's address answers with another history and a higher incarnation. Hosts must
//! stay with their own nodes for as long as those serve (rule P1 in docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_agent::sans_io::may_switch_incarnation;
use stratavore_model::command::RaiseIncarnation;
use stratavore_model::{Actor, Changes, Command, Entry, LogPosition, Millis, State};
use stratavore_node::sans_io::check_cluster;
use stratavore_proto::v1;

use super::clock::{MS, Ns, SECOND};
use super::mutant::Mutant;
use super::network::Endpoint;
use super::world::{SimEvent, World};

/// Interval between checks of which cluster serves which host.
const PULSE: Ns = 250 * MS;

/// The minimum time for which the rival replaces the node.
const TRIED_MIN: Ns = 20 * SECOND;

/// A host must not leave if its own cluster has been able to answer it for this long.
const SERVED: Ns = 10 * SECOND;

/// A node counts as serving hosts only if its state was confirmed as current within this time.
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
    pub(super) fn start_rival(&mut self, node: usize, random: u64, lasts: Ns) {
        if self.rival.is_some() || self.voters().count() < 3 || !self.nodes[node].up {
            return;
        }
        let (index, mut state) = self.backup(random);
        let n = (self.log.mirror.incarnation() + 1).max(self.checks.incarnation + 1);
        self.checks.incarnation = n;
        let nonce = std::array::from_fn(|_| self.random.next().to_le_bytes()[0]);
        let raise = RaiseIncarnation { n, nonce, reason: "restore".into() };
        let (at, command) = (Millis(self.wall(0)), Command::RaiseIncarnation(raise));
        let entry = Entry { actor: Actor::System, request_id: None, at, term: None, command };
        let position = LogPosition { index: index + 1, term: self.log.term + 1 };
        stratavore_model::apply(&mut state, &mut Changes::new(), position, &entry);
        self.crash_node(node, lasts.max(TRIED_MIN));
        self.note(|| format!("a backup of index {index} is tried out in the place of node {}", node + 1));
        // An outage that has only just ended counts too.
        let is_unanswered = |machine: &usize| {
            self.machines[*machine].agent.as_ref().is_some_and(|agent| agent.unanswered > 0)
        };
        let unserved =
            (0..self.machines.len()).filter(is_unanswered).map(|machine| (machine, self.now)).collect();
        self.rival = Some(Rival { place: node, state, unserved });
        self.rival_pulse();
    }

    pub(super) fn is_rival(&self, node: usize) -> bool {
        self.rival.as_ref().is_some_and(|rival| rival.place == node)
    }

    /// Records which machines their own cluster cannot serve. Removes the rival once the node that it
    /// replaces has started again.
    pub(super) fn rival_pulse(&mut self) {
        let Some(mut rival) = self.rival.take().filter(|rival| !self.nodes[rival.place].up) else { return };
        for machine in (0..self.machines.len()).filter(|machine| !self.is_served_by_own(*machine)) {
            rival.unserved.insert(machine, self.now);
        }
        self.rival = Some(rival);
        self.at(self.now + PULSE, SimEvent::RivalPulse);
    }

    /// After a restore, the cluster counts as a host's own only once the host has followed it. Lost answers leave a hello unanswered.
    fn is_served_by_own(&self, machine: usize) -> bool {
        self.machines[machine].disk.followed == self.log.mirror.incarnation()
            && self.wrong.lost_answer == 0
            && self.is_served(machine)
    }

    pub(super) fn is_served(&self, machine: usize) -> bool {
        let subject = &self.machines[machine];
        let awake = subject.agent.is_some() && subject.suspended == 0 && subject.agent_paused == 0;
        awake
            && self.nodes.iter().enumerate().any(|(number, node)| {
                let answers = node.up && node.paused == 0 && self.now.saturating_sub(node.fresh_at) <= FRESH;
                answers && self.network.is_connected(Endpoint::Node(number), Endpoint::Machine(machine))
            })
    }

    /// The incarnation to put in a host's hello: the one that it follows, or 0 (meaning any) if no node of that incarnation
    /// has answered for a long time.
    pub(super) fn follows(&self, machine: usize) -> u64 {
        let subject = &self.machines[machine];
        let Some(agent) = &subject.agent else { return 0 };
        let silent = Duration::from_nanos(self.now.saturating_sub(agent.answered_at));
        let tried_all = agent.unanswered >= self.nodes.len();
        let may_switch = may_switch_incarnation(silent) && tried_all;
        if may_switch || self.is(Mutant::LaterIncarnationWins) { 0 } else { subject.disk.followed }
    }

    /// Handles a host that has dialled the rival, and checks that it does not leave a cluster that serves it.
    pub(super) fn greet_rival(&mut self, machine: usize) {
        let (follows, connection) = (self.follows(machine), self.machines[machine].disk.connection + 1);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let hello = v1::Hello { follows, ..agent.core.hello(connection) };
        let Some(rival) = self.rival.take_if(|rival| check_cluster(&rival.state, &hello).is_ok()) else {
            return self.search_failed(machine);
        };
        // An operator notices and ends the trial: the effect of two clusters on one host is not simulated.
        let unserved = rival.unserved.get(&machine);
        if self.is_served_by_own(machine) && unserved.is_none_or(|unserved| self.now - unserved > SERVED) {
            let name = self.machines[machine].name.clone();
            self.broken("P1", format!("{name} leaves nodes that serve it for a later incarnation"));
        }
        self.search_failed(machine);
    }
}
