//! Simulates forgotten hosts (rule P30 in docs/internals/protocol.md). No node admits them. They keep dialling and keep
//! their runners, the cluster waits for them before it restarts runners, and eventually an operator lets them
//! join again.

use stratavore_model::command::{Joiner, RecordForgottenHost, RedeemToken};
use stratavore_model::state::query::{Admission, check_admission};
use stratavore_model::{
    Actor, Command, Entry, Epoch, HostId, Role, RunnerId, SpkiHash, State, TokenRecord, TokenState,
};
use stratavore_node::sans_io::FORGOTTEN_HOSTS_WAIT;

use super::clients::Question;
use super::clock::{MS, Ns, SECOND};
use super::invariants::Exemption;
use super::node::{Done, Failure, node_id};
use super::world::{SimEvent, World};

/// How long a node waits before it proposes again to record a forgotten host.
const RETRY: Ns = 500 * MS;

/// The interval between two attempts to join again.
const JOINS: Ns = 2 * SECOND;

/// Extra time for a simulated agent to reach every node: unlike a real one, it dials them one at a time.
const SLOWER: Ns = 5 * SECOND;

/// The name under which the summary counts forgotten hosts.
pub(super) const FORGOTTEN: &str = "host.forgotten";

impl World {
    /// Whether a node with this state admits the machine's key.
    pub(super) fn admission(&self, state: &State, machine: usize) -> Admission {
        let machine = &self.machines[machine];
        check_admission(state, &machine.disk.spki, &Actor::Host(machine.host))
    }

    /// Proposes to record a host that this node has just refused as unknown, if it is a forgotten one.
    pub(super) fn refused(&mut self, node: usize, host: HostId, spki: SpkiHash) {
        if !self.nodes[node].state.should_record_as_forgotten(host, &spki) {
            return;
        }
        let (actor, at) = (Actor::Node(node_id(node)), self.wall_of_node(node));
        let command = Command::RecordForgottenHost(RecordForgottenHost { host, spki });
        let entry = Entry { actor, request_id: None, at, term: None, command };
        self.propose(node, entry, Done::Forgotten(host, spki));
    }

    pub(super) fn forgotten_done(
        &mut self,
        node: usize,
        host: HostId,
        spki: SpkiHash,
        result: Result<(), Failure>,
    ) {
        if result.is_err() {
            self.at_node(node, RETRY, SimEvent::Refused(host, spki));
        }
    }

    /// Rejoins a machine that the cluster does not know, with new tokens, until it succeeds.
    pub(super) fn bring_back(&mut self, machine: usize) {
        let sim_machine = &self.machines[machine];
        let unknown = self.admission(&self.log.mirror, machine) == Admission::Unknown;
        if !unknown || sim_machine.retired || sim_machine.scrapped {
            return;
        }
        let (id, slots, spki) = (sim_machine.host, sim_machine.plan.slots, sim_machine.disk.spki);
        let usable = |token: &&TokenRecord| token.role == Role::Host && token.state == TokenState::Unused;
        let now = self.log.mirror.now();
        let token = self.log.mirror.tokens().filter(usable).find(|token| now < token.expires_at);
        if let Some(token) = token.map(|token| token.id) {
            let joiner = Joiner::Host { id, name: None, labels: Default::default(), slots };
            self.question(Question::Join(RedeemToken { token, secret_sha256: [7; 32], spki, joiner }));
        } else {
            let token = self.fresh_token(Role::Host);
            self.ask(Command::CreateToken(token));
        }
        self.at(self.now + JOINS, SimEvent::BringBack(machine));
    }

    /// Rejoins every machine that the cluster does not know.
    pub(super) fn bring_all_back(&mut self) {
        (0..self.machines.len()).for_each(|machine| self.bring_back(machine));
    }

    /// Whether this id and key belong to an existing machine.
    pub(super) fn joins_again(&self, host: HostId, spki: &SpkiHash) -> bool {
        self.machines.iter().any(|machine| machine.host == host && machine.disk.spki == *spki)
    }

    /// Records the last time at which no node could have heard from a machine.
    pub(super) fn watch_unheard(&mut self) {
        if self.log.mirror.incarnation() > 1 {
            for machine in 0..self.machines.len() {
                if !self.is_served(machine) {
                    self.machines[machine].unheard_at = self.now;
                }
            }
        }
    }

    /// Called when a runner is placed. Exempts its earlier starts from the check against running twice, if
    /// they run on a machine that the cluster could not know of.
    pub(super) fn exempt_unreachable(&mut self, runner: RunnerId) {
        for (machine, key) in self.running_epochs(runner) {
            let epoch = Epoch { incarnation: key.epoch().incarnation, index: key.epoch().index };
            if let Some(exemption) = self.why_unheard(machine) {
                self.checks.unproven_ends.entry((runner, epoch)).or_insert(exemption);
            }
        }
    }

    pub(super) fn why_unheard(&self, machine: usize) -> Option<Exemption> {
        let waited = Ns::try_from(FORGOTTEN_HOSTS_WAIT.as_nanos()).unwrap_or(Ns::MAX) + SLOWER;
        match self.admission(&self.log.mirror, machine) {
            Admission::Admitted => None,
            // An operator abandoned the host along with its runners.
            Admission::Removed => Some(Exemption::RemovedByForce),
            Admission::Unknown => {
                (self.now - self.machines[machine].unheard_at <= waited).then_some(Exemption::UnknownHost)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p30_a_restored_cluster_waits_longer_than_an_agent_takes_to_redial() {
        assert!(FORGOTTEN_HOSTS_WAIT > stratavore_agent::sans_io::REDIAL_INTERVAL_MAX);
    }
}
