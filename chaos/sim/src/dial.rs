//! Simulates how an agent connects to a node, and to a second node while it keeps the first connection (rule
//! P17 in docs/internals/protocol.md). The agent sends a hello and the node answers with a welcome; until the agent
//! switches to a new connection (a link), that link is on trial. Dial order and timing do not affect safety,
//! so they are simulated here instead of using the agent's socket code.

use stratavore_agent::sans_io::proves_quorum;
use stratavore_agent::supervisor::{FailoverCause, LinkEvent};
use stratavore_model::state::query::Admission;
use stratavore_proto::v1;
use stratavore_proto::v1::{agent_message, node_message};

use super::clock::{MS, Ns, SECOND};
use super::link::LinkMessage;
use super::network::Endpoint;
use super::world::{SimEvent, World};

/// The agent's timeouts for a port that does not respond, and for a node that does not answer its hello.
const HANDSHAKE_TIMEOUT: Ns = 3 * SECOND;
const WELCOME_TIMEOUT: Ns = 10 * SECOND;

/// The agent's longest pause between two passes over all nodes.
const WAIT_MAX_MS: u64 = 8_000;

/// The refusal code from a node whose incarnation is later than the one that the host follows.
const LATER: &str = "later_incarnation";

/// A connection attempt in progress.
#[derive(Debug)]
pub(super) struct Search {
    /// Why the agent wants to replace its link; `None` if it has no link.
    kind: Option<FailoverCause>,
    try_number: u64,
    link: Option<usize>,
    /// The node's welcome, once it has arrived. `early` holds the messages that follow it while the agent
    /// waits for the node to answer a lease renewal.
    welcome: Option<Box<v1::Welcome>>,
    early: Vec<node_message::Message>,
}

impl World {
    /// Dials the next node.
    pub(super) fn dial(&mut self, machine: usize, kind: Option<FailoverCause>) {
        let nodes = self.nodes.len();
        let current_link = self.machines[machine].agent.as_ref().and_then(|agent| agent.link);
        let avoid = current_link.and_then(|link| self.links.get(&link)).map(|link| link.node);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        agent.tries += 1;
        let (tries, mut node) = (agent.tries, (machine + usize::try_from(agent.tries).unwrap_or(0)) % nodes);
        if kind.is_some_and(|kind| kind != FailoverCause::Unresponsive) && avoid == Some(node) {
            node = (node + 1) % nodes;
        }
        // No agent is told about a removed node.
        while self.nodes[node].retired {
            node = (node + 1) % nodes;
        }
        agent.search = Some(Search { kind, try_number: tries, link: None, welcome: None, early: Vec::new() });
        let life = self.nodes[node].life;
        let listening = (self.nodes[node].up && self.nodes[node].paused == 0) || self.is_rival(node);
        let reached =
            listening && self.network.is_connected(Endpoint::Node(node), Endpoint::Machine(machine));
        let after = if reached { 3 * self.delay() } else { HANDSHAKE_TIMEOUT };
        let life = reached.then_some(life);
        self.at_agent(machine, after, SimEvent::Dialled { node, life, try_number: tries });
    }

    pub(super) fn redial(&mut self, machine: usize) {
        let agent = self.machines[machine].agent.as_ref();
        if agent.is_some_and(|agent| agent.link.is_none() && agent.search.is_none()) {
            self.dial(machine, None);
        }
    }

    pub(super) fn dialled(&mut self, machine: usize, node: usize, life: Option<u32>, try_number: u64) {
        let Some(agent) = &self.machines[machine].agent else { return };
        if agent.search.as_ref().is_none_or(|search| search.try_number != try_number) {
            return;
        }
        let sim_node = &self.nodes[node];
        if life != Some(sim_node.life) {
            return self.search_failed(machine);
        }
        if !sim_node.up {
            return self.greet_rival(machine);
        }
        match self.admission(&sim_node.state, machine) {
            Admission::Admitted => {}
            Admission::Removed => return self.take_link(machine, LinkEvent::Revoked),
            Admission::Unknown => {
                let (host, spki) = (self.machines[machine].host, self.machines[machine].disk.spki);
                self.refused(node, host, spki);
                return self.search_failed(machine);
            }
        }
        let link = self.make_link(machine, node);
        if let Some(search) = self.machines[machine].agent.as_mut().and_then(|agent| agent.search.as_mut()) {
            search.link = Some(link);
        }
        self.at_agent(machine, WELCOME_TIMEOUT, SimEvent::TrialTimeout(link));
        self.next_connection(machine);
    }

    /// Sends the hello, now that the connection's number has been written to disk.
    pub(super) fn greet(&mut self, machine: usize, connection: u64) {
        let follows = self.follows(machine);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let link = agent.search.as_ref().filter(|search| search.welcome.is_none()).and_then(|s| s.link);
        let Some(link) = link else { return };
        let hello = v1::Hello { follows, ..agent.core.hello(connection) };
        self.send_to_node(link, agent_message::Message::Hello(hello));
    }

    pub(super) fn trial_timeout(&mut self, machine: usize, link: usize) {
        if self.is_trial(machine, link) {
            self.drop_link_at_agent(link);
            self.search_failed(machine);
        }
    }

    fn is_trial(&self, machine: usize, link: usize) -> bool {
        let agent = self.machines[machine].agent.as_ref();
        agent.and_then(|agent| agent.search.as_ref()).is_some_and(|search| search.link == Some(link))
    }

    fn is_present(&self, machine: usize, link: usize) -> bool {
        self.machines[machine].agent.as_ref().is_some_and(|agent| agent.link == Some(link))
    }

    pub(super) fn search_failed(&mut self, machine: usize) {
        let wait = {
            let Some(agent) = &mut self.machines[machine].agent else { return };
            agent.search = None;
            agent.failures = agent.failures.saturating_add(1);
            agent.unanswered += 1;
            if agent.link.is_some() {
                return;
            }
            // The agent backs off only after it has tried every node.
            let rounds = agent.failures / u32::try_from(self.nodes.len()).unwrap_or(1);
            let tried_all = agent.failures.is_multiple_of(u32::try_from(self.nodes.len()).unwrap_or(1));
            if tried_all { (200_u64 << rounds.min(8)).min(WAIT_MAX_MS) } else { 1 }
        };
        let after = self.random.between(MS, wait * MS + 2 * MS);
        self.at_agent(machine, after, SimEvent::Redial);
    }

    /// Dials another node at the request of the agent's core. The current link stays open until the new one answers.
    pub(super) fn seek_other_node(&mut self, machine: usize, kind: FailoverCause) {
        let agent = self.machines[machine].agent.as_ref();
        if agent.is_some_and(|agent| agent.link.is_some() && agent.search.is_none()) {
            self.dial(machine, Some(kind));
        }
    }

    pub(super) fn link_gone(&mut self, machine: usize, link: usize) {
        self.links.remove(&link);
        if self.is_trial(machine, link) {
            self.search_failed(machine);
        } else if self.is_present(machine, link) {
            if let Some(agent) = &mut self.machines[machine].agent {
                agent.link = None;
                agent.search = None;
            }
            self.take_link(machine, LinkEvent::Down);
            let after = self.random.between(200 * MS, SECOND);
            self.at_agent(machine, after, SimEvent::Redial);
        }
    }

    /// A message arrived on a link.
    pub(super) fn on_link_message(&mut self, machine: usize, link: usize, payload: LinkMessage) {
        match payload {
            LinkMessage::Close => {
                if let Some(link) = self.links.get_mut(&link) {
                    link.at_agent = false;
                }
                self.link_gone(machine, link);
            }
            LinkMessage::Down(message) if self.is_present(machine, link) => {
                if let (node_message::Message::Grant(grant), Some(agent)) =
                    (&message, &mut self.machines[machine].agent)
                {
                    agent.answered_at = self.now + Ns::from(grant.idle_renew_ms) * MS;
                }
                self.take_message(machine, message);
            }
            LinkMessage::Down(message) if self.is_trial(machine, link) => {
                self.on_trial_message(machine, link, message)
            }
            LinkMessage::Down(_) | LinkMessage::Up(_) => {}
        }
    }

    fn on_trial_message(&mut self, machine: usize, link: usize, message: node_message::Message) {
        // An agent asks every node in the name of its own incarnation first, however long it has had no answer.
        let incarnation = self.links.get(&link).map(|link| self.nodes[link.node].state.incarnation());
        let own_incarnation = incarnation == Some(self.machines[machine].disk.followed);
        let now_ns = self.machines[machine].boottime_ns(self.now);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let Some(search) = &mut agent.search else { return };
        if search.welcome.is_some() {
            let granted = matches!(message, node_message::Message::Grant(_));
            search.early.push(message);
            if granted {
                self.move_to(machine, link);
            }
            return;
        }
        match message {
            node_message::Message::Welcome(welcome) => {
                if agent.core.check_welcome(&welcome).is_err() {
                    self.drop_link_at_agent(link);
                    return self.search_failed(machine);
                }
                let host_epoch = welcome.host_epoch;
                search.welcome = Some(Box::new(welcome));
                let skip_renewal = matches!(search.kind, None | Some(FailoverCause::NodeStopping));
                let renewal = if skip_renewal { None } else { agent.core.begin_renewal(now_ns) };
                match renewal.filter(|renewal| renewal.host_epoch == host_epoch) {
                    Some(renewal) => self.send_to_node(link, agent_message::Message::Renewal(renewal)),
                    None => self.move_to(machine, link),
                }
            }
            node_message::Message::Removed(_) => self.take_link(machine, LinkEvent::Revoked),
            // The host stays with its own incarnation (rule P1), so the core need not see this refusal.
            node_message::Message::Refused(refused) if refused.code == LATER => {}
            // The core handles a refusal whichever link it came on.
            node_message::Message::Refused(refused) => {
                agent.used = agent.used.max(stratavore_agent::sans_io::highest_used_connection(&refused));
                if own_incarnation && proves_quorum(&refused.code) {
                    (agent.answered_at, agent.unanswered) = (self.now, 0);
                }
                self.take_message(machine, node_message::Message::Refused(refused));
            }
            _ => {}
        }
    }

    /// Switches the agent from its current link to the one on trial.
    fn move_to(&mut self, machine: usize, link: usize) {
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let Some(Search { welcome: Some(welcome), early, .. }) = agent.search.take() else { return };
        (agent.failures, agent.unanswered) = (0, 0);
        agent.answered_at = self.now;
        self.machines[machine].disk.followed = welcome.incarnation;
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let old = agent.link.replace(link);
        if let Some(old) = old {
            self.drop_link_at_agent(old);
        }
        let node = self.links.get(&link).map_or(0, |link| link.node + 1);
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{name} follows node {node}"));
        self.take_link(machine, LinkEvent::Up(welcome));
        for message in early {
            self.take_message(machine, message);
        }
    }
}
