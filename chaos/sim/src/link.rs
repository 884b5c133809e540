//! Simulated connections between agents and nodes: each is ordered and lossless, like QUIC. Messages delayed
//! by a network partition arrive late, or never if the partition outlasts the idle timeout. `Up` is from
//! agent to node. A process's `life` counts its restarts, so that a restarted process gets no old messages.

use std::collections::VecDeque;

use stratavore_node::sans_io;
use stratavore_proto::v1::{self, agent_message, node_message};

use super::clock::{MS, Ns, SECOND};
use super::network::Endpoint;
use super::world::{SimEvent, World};

/// A connection that delivers nothing for this long is closed.
const IDLE_TIMEOUT: Ns = 45 * SECOND;

/// Delay before a held message is retried.
const RETRY: Ns = 100 * MS;

/// A message on a connection.
#[derive(Debug)]
pub(super) enum LinkMessage {
    Up(agent_message::Message),
    Down(node_message::Message),
    /// The node closes the connection after this.
    Close,
}

impl LinkMessage {
    pub(super) fn from_reply(payload: sans_io::RenewalReply) -> Self {
        match payload {
            sans_io::RenewalReply::Grant(grant) => Self::Down(node_message::Message::Grant(grant)),
            sans_io::RenewalReply::Refused(refused) => Self::Down(node_message::Message::Refused(refused)),
        }
    }
}

/// One direction of a connection, with the messages that a partition holds back.
#[derive(Debug, Default)]
struct Way {
    /// The arrival time of the latest message. Later messages arrive after it, which keeps them in order.
    last: Ns,
    held: VecDeque<LinkMessage>,
    held_since: Ns,
}

/// One connection. `at_agent` and `at_node` say which ends still have it open.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) machine: usize,
    pub(super) agent_life: u32,
    pub(super) node: usize,
    node_life: u32,
    pub(super) at_agent: bool,
    pub(super) at_node: bool,
    up: Way,
    down: Way,
}

impl World {
    pub(super) fn make_link(&mut self, machine: usize, node: usize) -> usize {
        self.links_made += 1;
        let link = Link {
            machine,
            agent_life: self.machines[machine].agent_life,
            node,
            node_life: self.nodes[node].life,
            at_agent: true,
            at_node: true,
            up: Way::default(),
            down: Way::default(),
        };
        self.links.insert(self.links_made, link);
        self.links_made
    }

    /// From the agent to the node.
    pub(super) fn send_to_node(&mut self, number: usize, message: agent_message::Message) {
        let (now, delay) = (self.now, self.delay());
        let Some(link) = self.links.get_mut(&number).filter(|link| link.at_agent && link.at_node) else {
            return;
        };
        link.up.last = (link.up.last + 1).max(now + delay);
        let (node, after) = (link.node, link.up.last - now);
        if self.nodes[node].life == link.node_life {
            let payload = Box::new(LinkMessage::Up(message));
            self.at_node(node, after, SimEvent::Up { link: number, payload });
        }
    }

    /// From the node to the agent.
    pub(super) fn send_to_agent(&mut self, number: usize, payload: LinkMessage) {
        let (now, delay) = (self.now, self.delay());
        let Some(link) = self.links.get_mut(&number).filter(|link| link.at_agent && link.at_node) else {
            return;
        };
        link.down.last = (link.down.last + 1).max(now + delay);
        let (machine, after) = (link.machine, link.down.last - now);
        if self.machines[machine].agent_life == link.agent_life {
            self.at_agent(machine, after, SimEvent::Down { link: number, payload: Box::new(payload) });
        }
    }

    /// Returns the message if it can be delivered now. During a partition it is held back, as is every message after it.
    pub(super) fn arrives(
        &mut self,
        number: usize,
        payload: LinkMessage,
        upwards: bool,
    ) -> Option<LinkMessage> {
        let now = self.now;
        let link = self.links.get_mut(&number)?;
        let (node, machine) = (Endpoint::Node(link.node), Endpoint::Machine(link.machine));
        let (from, to) = if upwards { (machine, node) } else { (node, machine) };
        let open = self.network.is_open(from, to);
        let way = if upwards { &mut link.up } else { &mut link.down };
        if open && way.held.is_empty() {
            return Some(payload);
        }
        if way.held.is_empty() {
            way.held_since = now;
            self.queue_retry(number, upwards);
        }
        if let Some(link) = self.links.get_mut(&number) {
            let way = if upwards { &mut link.up } else { &mut link.down };
            way.held.push_back(payload);
        }
        None
    }

    fn queue_retry(&mut self, link: usize, upwards: bool) {
        self.at(self.now + RETRY, SimEvent::LinkRetry { link, upwards });
    }

    pub(super) fn retry_link(&mut self, number: usize, upwards: bool) {
        let now = self.now;
        let Some(link) = self.links.get_mut(&number) else { return };
        let (node, machine) = (Endpoint::Node(link.node), Endpoint::Machine(link.machine));
        let (from, to) = if upwards { (machine, node) } else { (node, machine) };
        let way = if upwards { &mut link.up } else { &mut link.down };
        if now - way.held_since > IDLE_TIMEOUT {
            return self.break_link(number);
        }
        // A paused receiver has later messages waiting, which would overtake these.
        let host = &self.machines[link.machine];
        let pauses = if upwards { self.nodes[link.node].paused } else { host.agent_paused + host.suspended };
        if !self.network.is_open(from, to) || pauses > 0 {
            return self.queue_retry(number, upwards);
        }
        let held = std::mem::take(&mut way.held);
        let (node, machine) = (link.node, link.machine);
        let (node_life, agent_life) = (link.node_life, link.agent_life);
        for payload in held {
            let payload = Box::new(payload);
            if upwards && self.nodes[node].life == node_life {
                self.at_node(node, 0, SimEvent::Up { link: number, payload });
            } else if !upwards && self.machines[machine].agent_life == agent_life {
                self.at_agent(machine, 0, SimEvent::Down { link: number, payload });
            }
        }
    }

    /// Closes the connection at both ends.
    fn break_link(&mut self, number: usize) {
        let Some(link) = self.links.remove(&number) else { return };
        if link.at_agent && self.machines[link.machine].agent_life == link.agent_life {
            self.at_agent(link.machine, MS, SimEvent::AgentLinkGone(number));
        }
        if link.at_node && self.nodes[link.node].life == link.node_life {
            self.at_node(link.node, MS, SimEvent::NodeLinkGone(number));
        }
    }

    /// Closes the agent's end; the node notices some time later.
    pub(super) fn drop_link_at_agent(&mut self, number: usize) {
        let after = self.random.between(MS, 4 * SECOND);
        let Some(link) = self.links.get_mut(&number).filter(|link| link.at_agent) else { return };
        link.at_agent = false;
        let (node, node_life) = (link.node, link.node_life);
        if link.at_node && self.nodes[node].life == node_life {
            self.at_node(node, after, SimEvent::NodeLinkGone(number));
        }
        self.links.remove(&number);
    }

    /// Removes the connections of a crashed node; each agent notices some time later.
    pub(super) fn node_links_die(&mut self, node: usize) {
        let numbers: Vec<usize> =
            self.links.iter().filter(|(_, link)| link.node == node).map(|(number, _)| *number).collect();
        for number in numbers {
            let after = self.random.between(MS, 3 * SECOND);
            if let Some(link) = self.links.remove(&number)
                && link.at_agent
                && self.machines[link.machine].agent_life == link.agent_life
            {
                self.at_agent(link.machine, after, SimEvent::AgentLinkGone(number));
            }
        }
    }

    /// Closes the connections of an agent whose process has ended.
    pub(super) fn agent_links_die(&mut self, machine: usize) {
        let numbers: Vec<usize> =
            self.links.iter().filter(|(_, l)| l.machine == machine).map(|(number, _)| *number).collect();
        for number in numbers {
            self.drop_link_at_agent(number);
        }
    }

    /// Closes the node's end, after sending `last` if there is one.
    pub(super) fn close_link(&mut self, number: usize, last: Option<node_message::Message>) {
        if let Some(last) = last {
            self.send_to_agent(number, LinkMessage::Down(last));
        }
        self.send_to_agent(number, LinkMessage::Close);
        if let Some(link) = self.links.get_mut(&number) {
            link.at_node = false;
        }
    }
}

/// The message with which a node tells an agent to connect elsewhere.
pub(super) fn go_away(code: &str) -> node_message::Message {
    node_message::Message::GoAway(v1::GoAway { reason: code.to_owned(), code: code.to_owned() })
}
