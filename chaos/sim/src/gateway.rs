//! Simulates a node as the gateway of its agents. It receives their hellos, runner reports and lease
//! renewals, and sends them answers and the set of runners that they should run (rules P6, P14, P16 in
//! docs/internals/protocol.md). An agent renews its host's lease regularly, and the leader answers with a grant. A
//! mutant is a bug that the simulation injects on purpose.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::{Actor, Command, Entry, Epoch, HostId, HostState, Reply, RunnerId};
use stratavore_node::sans_io::{
    ChangedRunners, MessageIntervals, NewConnection, RenewalReply, SentState, already_started_runners,
    build_acknowledgement, build_report_entry, check_cluster, hello_entry, interpret_hello_reply,
};
use stratavore_proto::v1::{self, agent_message, node_message};

use super::clock::{MS, Ns, SECOND};
use super::leader::ReplyTo;
use super::link::{LinkMessage, go_away};
use super::mutant::Mutant;
use super::network::Endpoint;
use super::node::{AgentLink, Done, Failure, Reports, node_id};
use super::world::{SimEvent, World};

/// A node sends no state to agents unless the leader confirmed it within this time (rule P17).
const FRESH: Ns = 2 * SECOND;

/// After this long without contact with a leader, a node tells its agents to connect elsewhere (rule P17).
const CONTACT: Ns = 6 * SECOND;

/// How often a node confirms its state with the leader and does its periodic work.
const PULSE: Ns = 250 * MS;

/// How long a node retries proposing reports, and the pause between attempts.
const REPORT_TIMEOUT: Ns = 10 * SECOND;
const REPORT_RETRY: Ns = 50 * MS;

/// The limit on renewals that were relayed to the leader and await its answer.
const TICKETS_MAX: usize = 64;

/// A mutant gateway refuses a hello that lists more runners than this.
const LONG_LIST: usize = 3;

const PERIODS: MessageIntervals =
    MessageIntervals { resync: Duration::from_secs(10), load_report: Duration::from_secs(600) };

impl World {
    /// Handles a message from an agent.
    pub(super) fn receive_from_agent(&mut self, node: usize, link: usize, payload: LinkMessage) {
        let Some(LinkMessage::Up(message)) = self.arrives(link, payload, true) else { return };
        let Some(machine) = self.links.get(&link).filter(|l| l.at_node).map(|l| l.machine) else { return };
        let host = self.machines[machine].host;
        match message {
            agent_message::Message::Hello(hello) => self.hello(node, link, host, hello),
            agent_message::Message::Renewal(renewal) if self.is_linked(node, host, link) => {
                self.renewal(node, link, host, renewal);
            }
            agent_message::Message::Observed(observed) if self.is_linked(node, host, link) => {
                let Some(agent) = self.nodes[node].agents.get(&host) else { return };
                let (host_epoch, connection) = (agent.host_epoch, agent.connection);
                let observations = observed.runners;
                let reports = Reports { link, host, host_epoch, connection, observations };
                self.nodes[node].reports.push_back(reports);
                self.propose_reports(node);
            }
            _ => {}
        }
    }

    fn is_linked(&self, node: usize, host: HostId, link: usize) -> bool {
        self.nodes[node].agents.get(&host).is_some_and(|agent| agent.link == link)
    }

    fn hello(&mut self, node: usize, link: usize, host: HostId, hello: v1::Hello) {
        let state = &self.nodes[node].state;
        match state.host(host) {
            // The cluster was restored from a backup taken before the host joined.
            None => return self.close_link(link, None),
            Some(host) if host.state == HostState::Removed => {
                return self.close_link(link, Some(removed()));
            }
            Some(_) => {}
        }
        if let Err(refusal) = check_cluster(state, &hello) {
            return self.close_link(link, refusal.into_message().ok());
        }
        if self.is(Mutant::LongListRefused) && hello.runners.len() > LONG_LIST {
            let (code, message) = ("too_many".to_owned(), String::new());
            let refused = v1::Refused { code, message, covered: Vec::new() };
            return self.close_link(link, Some(node_message::Message::Refused(refused)));
        }
        let (known, connection) = (already_started_runners(&hello), hello.connection);
        let entry = hello_entry(host, node_id(node), hello, self.wall_of_node(node));
        self.propose(node, entry, Done::Hello { link, host, known, connection });
    }

    pub(super) fn hello_done(
        &mut self,
        node: usize,
        link: usize,
        host: HostId,
        known: BTreeSet<(RunnerId, Epoch)>,
        connection: u64,
        reply: Result<Reply, Failure>,
    ) {
        if !self.links.get(&link).is_some_and(|link| link.at_node) {
            return;
        }
        let Ok(reply) = reply else {
            let (code, message) = ("unavailable".to_owned(), String::new());
            let refused = v1::Refused { code, message, covered: Vec::new() };
            return self.close_link(link, Some(node_message::Message::Refused(refused)));
        };
        match interpret_hello_reply(&self.nodes[node].state, host, reply) {
            Err(refusal) => self.close_link(link, refusal.into_message().ok()),
            Ok((host_epoch, acknowledged)) => {
                if self.nodes[node].state.host(host).is_some_and(|host| host.state == HostState::Removed) {
                    self.reach(super::Situation::RemovedDuringHello);
                }
                if let Some(existing) = self.nodes[node].agents.get(&host) {
                    if existing.connection > connection {
                        return self.close_link(link, None);
                    }
                    let old = existing.link;
                    self.close_link(old, Some(go_away("replaced")));
                }
                let subject = &mut self.nodes[node];
                subject.agents.insert(host, AgentLink { link, host_epoch, connection });
                let new_connection = NewConnection {
                    host,
                    serial: link as u64,
                    host_epoch,
                    known_starts: known,
                    acknowledged,
                };
                let messages = subject.sent_state.register_connection(
                    &subject.state,
                    subject.applied,
                    new_connection,
                    PERIODS,
                );
                for message in messages {
                    self.send_to_agent(link, LinkMessage::Down(message));
                }
                // The host may have been removed since its hello was committed.
                self.cut_removed(node);
            }
        }
    }

    fn renewal(&mut self, node: usize, link: usize, host: HostId, renewal: v1::Renewal) {
        if self.nodes[node].lead.is_some() {
            return self.renewal_here(node, host, renewal, ReplyTo::Own(link));
        }
        if let Some(grant) = self.nodes[node].grants.get(&host) {
            let renewal = Some(renewal.clone());
            let grant = node_message::Message::Grant(v1::Grant { renewal, ..grant.clone() });
            self.send_to_agent(link, LinkMessage::Down(grant));
        }
        let Some(leader) = self.nodes[node].view else { return };
        let subject = &mut self.nodes[node];
        subject.tickets_made += 1;
        let (ticket, life) = (subject.tickets_made, subject.life);
        subject.tickets.insert(ticket, link);
        while subject.tickets.len() > TICKETS_MAX {
            subject.tickets.pop_first();
        }
        if !self.network.is_open(Endpoint::Node(node), Endpoint::Node(leader)) || self.is_dropped() {
            return;
        }
        for _ in 0..=u32::from(self.is_doubled()) {
            let after = self.relay_delay();
            let renewal = Box::new(renewal.clone());
            self.at_node(leader, after, SimEvent::Relayed { from: node, life, ticket, host, renewal });
        }
    }

    pub(super) fn relayed(
        &mut self,
        node: usize,
        (from, life, ticket): (usize, u32, u64),
        host: HostId,
        renewal: v1::Renewal,
    ) {
        self.renewal_here(node, host, renewal, ReplyTo::Peer { node: from, life, ticket });
    }

    pub(super) fn relayed_answer(&mut self, node: usize, ticket: u64, payload: RenewalReply) {
        if let Some(link) = self.nodes[node].tickets.remove(&ticket) {
            self.cache_grant(node, link, &payload);
            self.send_to_agent(link, LinkMessage::from_reply(payload));
        }
    }

    /// For one mutant: remembers the grant, so that the gateway can answer later renewals itself.
    fn cache_grant(&mut self, node: usize, link: usize, payload: &RenewalReply) {
        if let (true, RenewalReply::Grant(grant)) = (self.is(Mutant::CachedGrant), payload)
            && let Some(link) = self.links.get(&link)
        {
            let host = self.machines[link.machine].host;
            self.nodes[node].grants.insert(host, grant.clone());
        }
    }

    fn propose_reports(&mut self, node: usize) {
        if self.nodes[node].reporting.is_empty() && !self.nodes[node].reports.is_empty() {
            let subject = &mut self.nodes[node];
            subject.reporting = subject.reports.drain(..).collect();
            subject.reporting_since = self.now;
            self.propose_reporting(node);
        }
    }

    /// Proposes the current batch of reports as one log entry.
    pub(super) fn propose_reporting(&mut self, node: usize) {
        let at = self.wall_of_node(node);
        let entry = |report: &Reports| {
            build_report_entry(
                report.host,
                report.host_epoch,
                report.connection,
                report.observations.clone(),
                at,
            )
        };
        let entries: Vec<Entry> = self.nodes[node].reporting.iter().map(entry).collect();
        if entries.is_empty() {
            return;
        }
        let command = Command::Batch(entries);
        let batch = Entry { actor: Actor::System, request_id: None, at, term: None, command };
        self.propose(node, batch, Done::Reports);
    }

    pub(super) fn reports_done(&mut self, node: usize, outcome: Result<Reply, Failure>) {
        let replies = match outcome {
            Ok(Reply::Batch(replies)) => replies,
            Ok(_) => Vec::new(),
            Err(_) if self.now - self.nodes[node].reporting_since < REPORT_TIMEOUT => {
                return self.at_node(node, REPORT_RETRY, SimEvent::ReportsRetry);
            }
            Err(_) => Vec::new(),
        };
        let reported = std::mem::take(&mut self.nodes[node].reporting);
        for (index, report) in reported.into_iter().enumerate() {
            match replies.get(index).and_then(build_acknowledgement) {
                Some(message) => self.send_to_agent(report.link, LinkMessage::Down(message)),
                None => self.cut(node, report.host, report.link, go_away("unreported")),
            }
        }
        self.propose_reports(node);
    }

    fn cut(&mut self, node: usize, host: HostId, link: usize, last_message: node_message::Message) {
        self.close_link(link, Some(last_message));
        if self.is_linked(node, host, link) {
            self.nodes[node].agents.remove(&host);
            self.nodes[node].sent_state.remove_if_current(host, link as u64);
        }
    }

    pub(super) fn agent_gone(&mut self, node: usize, link: usize) {
        self.links.remove(&link);
        let agent = self.nodes[node].agents.iter().find(|(_, agent)| agent.link == link);
        if let Some(host) = agent.map(|(host, _)| *host) {
            self.nodes[node].agents.remove(&host);
            self.nodes[node].sent_state.remove_if_current(host, link as u64);
        }
    }

    /// Disconnects removed hosts as soon as this node has applied their removal (rule P18).
    pub(super) fn cut_removed(&mut self, node: usize) {
        if self.is(Mutant::RemovedNotCut) {
            return;
        }
        let subject = &self.nodes[node];
        let is_removed =
            |host: &HostId| subject.state.host(*host).is_some_and(|host| host.state == HostState::Removed);
        let gone: Vec<(HostId, usize)> = subject
            .agents
            .iter()
            .filter(|(host, _)| is_removed(host))
            .map(|(host, agent)| (*host, agent.link))
            .collect();
        for (host, link) in gone {
            self.cut(node, host, link, removed());
        }
    }

    fn is_fresh(&self, node: usize) -> bool {
        let at = self.nodes[node].fresh_at;
        at > 0 && self.now - at <= FRESH
    }

    pub(super) fn dispatch(&mut self, node: usize, touched: &ChangedRunners) {
        if touched.is_incomplete || self.nodes[node].stale || !self.is_fresh(node) {
            return self.push_everything(node);
        }
        let subject = &mut self.nodes[node];
        for (host, frames) in subject.sent_state.delta_frames(&subject.state, touched) {
            self.push(node, host, frames);
        }
    }

    fn push_everything(&mut self, node: usize) {
        self.nodes[node].stale = true;
        self.push_full_sets(node);
    }

    fn push_full_sets(&mut self, node: usize) {
        let stale = !self.is_fresh(node);
        let build_frames = if std::mem::replace(&mut self.nodes[node].stale, stale) {
            SentState::full_set_frames
        } else {
            SentState::periodic_frames
        };
        if self.nodes[node].stale {
            return;
        }
        let hosts: Vec<HostId> = self.nodes[node].sent_state.hosts().collect();
        for host in hosts {
            let subject = &mut self.nodes[node];
            let frames = build_frames(&mut subject.sent_state, &subject.state, subject.applied, host);
            self.push(node, host, frames);
        }
    }

    fn push(&mut self, node: usize, host: HostId, frames: Vec<v1::Desired>) {
        let Some(link) = self.nodes[node].agents.get(&host).map(|agent| agent.link) else { return };
        for frame in frames {
            self.send_to_agent(link, LinkMessage::Down(node_message::Message::Desired(frame)));
        }
    }

    /// Confirms the node's state with the leader, and does the work that was waiting for that.
    pub(super) fn node_pulse(&mut self, node: usize) {
        self.check_served(node);
        self.ask_clocks(node);
        self.at_node(node, PULSE, SimEvent::NodePulse);
        let leader = self.log.leader.filter(|leader| self.log.began && self.can_serve(*leader));
        let caught_up = self.nodes[node].applied >= self.log.committed();
        let reachable = |leader| self.network.is_connected(Endpoint::Node(node), Endpoint::Node(leader));
        if leader.is_some_and(reachable) && caught_up {
            self.nodes[node].fresh_at = self.now;
            self.nodes[node].sent_away = false;
        }
        let resync = Ns::try_from(PERIODS.resync.as_nanos()).unwrap_or(Ns::MAX);
        let due = self.now >= self.nodes[node].resync_at;
        if due || self.nodes[node].stale {
            if due {
                self.nodes[node].resync_at = self.now + resync;
            }
            self.push_full_sets(node);
        }
        let silent = self.now.saturating_sub(self.nodes[node].fresh_at) > CONTACT;
        if silent && !self.nodes[node].sent_away {
            self.nodes[node].sent_away = true;
            let links: Vec<usize> = self.nodes[node].agents.values().map(|s| s.link).collect();
            for link in links {
                self.send_to_agent(link, LinkMessage::Down(go_away("no_leader")));
            }
        }
    }
}

fn removed() -> node_message::Message {
    let reason = "the host was removed from the cluster".to_owned();
    node_message::Message::Removed(v1::Removed { reason })
}
