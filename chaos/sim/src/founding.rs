//! Sets up a simulation: a cluster with its nodes and hosts, joined as in production. Also upgrades nodes and
//! restores the cluster from a backup.

use std::rc::Rc;

use stratavore_model::command::{
    CreateProject, CreateToken, InitCluster, Joiner, RaiseIncarnation, RedeemToken, SetNodeAddress,
};
use stratavore_model::{
    Actor, Changes, Command, Entry, HostId, LogPosition, Millis, NEWEST_CLUSTER_VERSION, NodeAddresses,
    Reply, Role, SecretBytes, SpkiHash, State, TokenId,
};

use super::clock::{MS, SECOND};
use super::machine::Disk;
use super::mutant::{Mutant, Replica, apply};
use super::node::{Done, node_id};
use super::plan::HostPlan;
use super::world::{SimEvent, World};

/// Projects, and how many runners each may have.
pub(super) const PROJECTS: [(&str, u32); 2] = [("web", 6), ("api", 3)];

/// The minimum and maximum age of a backup, in log entries.
const BACKUP_AGE: (u64, u64) = (3, 60);

pub(super) fn addresses(node: usize) -> NodeAddresses {
    let at = |port: u16| format!("10.0.0.{}:{port}", node + 1);
    NodeAddresses { grpc: at(50051), quic: at(50052), raft: at(50053), join: at(50054) }
}

pub(super) fn admin() -> Actor {
    Actor::User("admin".parse().unwrap_or_else(|_| unreachable!("a valid name")))
}

impl World {
    /// The hash of a new public key.
    pub(super) fn fresh_spki(&mut self) -> SpkiHash {
        let mut spki = [0; 32];
        for part in spki.chunks_mut(8) {
            part.copy_from_slice(&self.random.next().to_le_bytes());
        }
        spki
    }

    pub(super) fn fresh_host_id(&mut self) -> HostId {
        HostId::from_random(std::array::from_fn(|_| self.random.next().to_le_bytes()[0]))
    }

    pub(super) fn fresh_token(&mut self, role: Role) -> CreateToken {
        let id = TokenId::from_random(std::array::from_fn(|_| self.random.next().to_le_bytes()[0]));
        CreateToken {
            id,
            role,
            ttl_ms: 0,
            labels: Default::default(),
            secret_sha256: [7; 32],
            roles: None,
            uses: None,
        }
    }

    /// Commits a setup entry immediately, bypassing the simulated network.
    fn establish(&mut self, actor: Actor, command: Command) -> Option<Reply> {
        let at = Millis(self.wall(0));
        self.commit_one(1, Rc::new(Entry { actor, request_id: None, at, term: None, command }));
        self.log.slots.last().and_then(|slot| slot.reply.clone())
    }

    pub(super) fn found(&mut self) {
        let max_version = self.plan.max_version;
        let founder = InitCluster {
            wants_task_hold: false,
            cluster: "0123456789abcdef".parse().unwrap_or_else(|_| unreachable!("a valid id")),
            nonce: [5; 16],
            lease: self.plan.lease,
            ca_cert_der: vec![1],
            ca_key_der: SecretBytes::new(vec![2]),
            node: node_id(0),
            node_addresses: addresses(0),
            node_spki: [1; 32],
            node_version: "sim".into(),
            version: self.plan.version,
            node_max_version: max_version,
            admin: "admin".parse().unwrap_or_else(|_| unreachable!("a valid name")),
            admin_spki: [2; 32],
        };
        self.establish(Actor::System, Command::InitCluster(Box::new(founder)));
        for node in 0..self.nodes.len() {
            self.nodes[node].max_version = max_version;
            if node > 0 {
                let (addresses, version) = (addresses(node), "sim".to_owned());
                self.join_at_once(Role::Node, Joiner::Node { addresses, version, max_version });
            }
        }
        for (name, max_runners) in PROJECTS {
            let Ok(name) = name.parse() else { continue };
            let create = CreateProject {
                name,
                path: "/srv".into(),
                command: vec!["run".into()],
                max_runners,
                agent: String::new(),
                max_memory_bytes: 0,
                time_zone: String::new(),
                repository: None,
            };
            self.establish(admin(), Command::CreateProject(create));
        }
        for (number, plan) in self.plan.hosts.clone().into_iter().enumerate() {
            let (id, name) = (self.fresh_host_id(), format!("host-{}", number + 1));
            let labels = Default::default();
            let joiner = Joiner::Host { id, name: name.parse().ok(), labels, slots: plan.slots };
            let spki = self.join_at_once(Role::Host, joiner);
            self.add_machine(id, name, plan, Disk { spki, ..Disk::default() });
        }
        self.reset_members();
        let upto = self.log.committed();
        for node in 0..self.nodes.len() {
            self.apply_upto(node, upto);
            self.at_node(node, 300 * MS, SimEvent::NodePulse);
        }
        self.checks.founded_at = upto;
    }

    fn join_at_once(&mut self, role: Role, joiner: Joiner) -> SpkiHash {
        let token = self.fresh_token(role);
        let (id, spki) = (token.id, self.fresh_spki());
        self.establish(admin(), Command::CreateToken(token));
        let redeem = RedeemToken { token: id, secret_sha256: [7; 32], spki, joiner };
        self.establish(Actor::Node(node_id(0)), Command::RedeemToken(redeem));
        spki
    }

    /// Restarts a random node that is not yet upgraded, with a program that supports the newest cluster version.
    pub(super) fn upgrade_node(&mut self, random: u64) {
        let old = |node: &usize| self.nodes[*node].max_version < NEWEST_CLUSTER_VERSION;
        let old: Vec<usize> = (0..self.nodes.len()).filter(old).collect();
        let at = usize::try_from(random % old.len().max(1) as u64).unwrap_or(0);
        if let Some(node) = old.get(at).copied() {
            self.note(|| format!("node {} gets the newer program", node + 1));
            self.nodes[node].max_version = NEWEST_CLUSTER_VERSION;
            self.crash_node(node, SECOND);
        }
    }

    /// A node that has started announces the newest cluster version that it supports.
    pub(super) fn announce(&mut self, node: usize) {
        let max_version = self.nodes[node].max_version;
        let known = self.nodes[node].state.node(node_id(node)).map(|node| node.max_version);
        if known != Some(max_version) {
            let (addresses, version) = (addresses(node), "sim".to_owned());
            let set = SetNodeAddress { node: node_id(node), addresses, version, max_version };
            let (actor, at) = (Actor::Node(node_id(node)), self.wall_of_node(node));
            let command = Command::SetNodeAddress(set);
            self.propose(node, Entry { actor, request_id: None, at, term: None, command }, Done::Nobody);
        }
    }

    /// Returns the log index and the state of a backup of random age.
    pub(super) fn backup(&self, random: u64) -> (u64, State) {
        let committed = self.log.committed();
        let age = BACKUP_AGE.0 + random % (BACKUP_AGE.1 - BACKUP_AGE.0);
        self.backup_at(committed.saturating_sub(age).max(self.checks.founded_at))
    }

    pub(super) fn backup_at(&self, index: u64) -> (u64, State) {
        let mut state = State::new();
        let mut changes = Changes::new();
        let replica = Replica { number: 0, wall: Millis(self.wall(0)) };
        for (at, slot) in (1..=index).zip(&self.log.slots) {
            if let Some(entry) = &slot.entry {
                let at = LogPosition { index: at, term: slot.term };
                apply(self.plan.mutant, replica, &mut state, &mut changes, at, entry);
            }
        }
        (index, state)
    }

    /// Restarts every node from the same backup, under the next incarnation (rules P1, P30 in
    /// docs/internals/protocol.md).
    pub(super) fn restore(&mut self, (index, state): (u64, State)) {
        self.rival = None;
        self.note(|| format!("the cluster is restored from a backup of index {index}"));
        for node in 0..self.nodes.len() {
            self.crash_node(node, 2 * SECOND);
            self.nodes[node].state = state.clone();
            self.nodes[node].applied = index;
            let known = state.node(node_id(node)).is_some_and(|record| !record.removed);
            self.nodes[node].retired = !known;
        }
        self.log.cut(index, state);
        self.reset_members();
        self.checks.forget();
        self.clients.forget();
        if self.is(Mutant::EpochWithoutIncarnation) {
            return;
        }
        let nonce = std::array::from_fn(|_| self.random.next().to_le_bytes()[0]);
        let n = self.log.mirror.incarnation() + 1;
        let n = n.max(self.checks.incarnation + 1);
        self.checks.incarnation = n;
        let raise = RaiseIncarnation { n, nonce, reason: "restore".into() };
        let (term, at) = (self.log.term, Millis(self.wall(0)));
        let command = Command::RaiseIncarnation(raise);
        let entry = Entry { actor: Actor::System, request_id: None, at, term: None, command };
        self.commit_one(term, Rc::new(entry));
    }

    /// Creates the machine for a host that has joined during the simulation.
    pub(super) fn machine_joined(&mut self, host: HostId, redeem: &RedeemToken) {
        if self.machines.iter().any(|machine| machine.host == host) {
            return;
        }
        let slots = u32::try_from(self.random.between(2, 7)).unwrap_or(2);
        let plan = HostPlan { slots, weak: false, ppm: 0 };
        let requested = if let Joiner::Host { name, .. } = &redeem.joiner { name.as_ref() } else { None };
        let name = requested.map_or_else(|| format!("host-{}", self.machines.len() + 1), ToString::to_string);
        let machine = self.add_machine(host, name, plan, Disk { spki: redeem.spki, ..Disk::default() });
        self.provider_booted(redeem.token, machine);
    }
}
