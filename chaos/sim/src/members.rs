//! Voter membership (rule P21 in docs/internals/protocol.md). The product decides which change is due. A change is a
//! raft entry that a majority of both the old and the new voters must have; the simulation checks that, then
//! makes the change immediately.

use std::collections::BTreeSet;

use stratavore_model::{NodeId, RowKey};
use stratavore_node::sans_io::{MemberInfo, MembershipChange, MembershipInputs};

use super::clock::{MS, SECOND};
use super::node::{Node, node_id};
use super::world::{SimEvent, World};

/// As in the real node, a learner that lags by more entries than this does not become a voter.
const CAUGHT_UP_LAG: u64 = 100;

pub(super) fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0.saturating_sub(1)).unwrap_or(usize::MAX)
}

impl World {
    /// Nodes with a vote.
    pub(super) fn voters(&self) -> impl Iterator<Item = usize> + '_ {
        self.log.members.iter().filter(|member| member.is_voter).map(|member| index_of(member.node))
    }

    /// Makes the registered nodes the members, with as many voters as allowed.
    pub(super) fn reset_members(&mut self) {
        let present = self.registered();
        let voters = present.len() - usize::from(present.len().is_multiple_of(2));
        let members = (0..).zip(present);
        let member =
            |(at, (node, raft_address)): (usize, _)| MemberInfo { node, raft_address, is_voter: at < voters };
        self.log.members = members.map(member).collect();
        self.publish_voters();
    }

    fn registered(&self) -> Vec<(NodeId, String)> {
        let present = self.log.mirror.nodes().filter(|node| !node.removed);
        present.map(|node| (node.id, node.addresses.raft.clone())).collect()
    }

    /// The leader checks whether the members match the desired ones.
    pub(super) fn follow_registry(&mut self, leader: usize) {
        if self.log.leader != Some(leader) || !self.log.began || !self.can_serve(leader) {
            return;
        }
        let subject = &self.nodes[leader];
        let registered = subject.state.nodes().filter(|node| !node.removed);
        let lags = |node: &NodeId| {
            let learner = self.nodes.get(index_of(*node));
            learner
                .is_none_or(|learner| !learner.up || learner.applied + CAUGHT_UP_LAG < self.log.committed())
        };
        let learners = self.log.members.iter().filter(|member| !member.is_voter).map(|member| member.node);
        let inputs = MembershipInputs {
            me: node_id(leader),
            members: self.log.members.clone(),
            next_voters: None,
            registered: registered.map(|node| (node.id, node.addresses.raft.clone())).collect(),
            caught_up: learners.filter(|node| !lags(node)).collect(),
        };
        if let Some(step) = inputs.next_change() {
            self.change_members(leader, step);
        }
    }

    fn change_members(&mut self, leader: usize, step: MembershipChange) {
        match step {
            MembershipChange::AddLearner { node, address } => {
                self.log.members.push(MemberInfo { node, raft_address: address, is_voter: false });
            }
            MembershipChange::SetAddress { node, address } => {
                let moved = self.log.members.iter_mut().filter(|member| member.node == node);
                moved.for_each(|member| member.raft_address.clone_from(&address));
            }
            MembershipChange::SetVoters(voters) if self.hears_most(leader, &voters) => {
                self.note(|| format!("the nodes {voters:?} vote"));
                for member in &mut self.log.members {
                    member.is_voter = voters.contains(&member.node);
                }
                self.publish_voters();
            }
            MembershipChange::SetVoters(_) => {}
            MembershipChange::RemoveLearner(node) => {
                self.log.members.retain(|member| member.node != node);
                self.retire_node(index_of(node));
            }
            MembershipChange::TransferLeadership => {
                let successor = self.voters().find(|other| *other != leader && self.can_serve(*other));
                if let Some(other) = successor {
                    self.hand_over(other);
                }
            }
        }
    }

    /// Whether `node` can reach a majority of `voters`.
    fn hears_most(&self, node: usize, voters: &BTreeSet<NodeId>) -> bool {
        let heard = voters.iter().filter(|voter| self.hears(node, index_of(**voter))).count();
        2 * heard > voters.len()
    }

    fn publish_voters(&mut self) {
        let voters: BTreeSet<NodeId> = self.voters().map(node_id).collect();
        for node in &mut self.nodes {
            node.clocks.set_voters(voters.clone());
        }
    }

    /// The node has left the configuration: its process reports that and exits.
    fn retire_node(&mut self, node: usize) {
        if self.nodes.get(node).is_some_and(|subject| !subject.retired) {
            self.nodes[node].retired = true;
            self.crash_node(node, SECOND);
        }
    }

    /// Starts the process of each node that these changes have registered.
    pub(super) fn start_joined(&mut self, changes: &stratavore_model::Changes) {
        for (key, _) in changes.row_refs() {
            let RowKey::Node(id) = key else { continue };
            let (node, count) = (index_of(*id), self.nodes.len());
            // After a restore a node id may be reused.
            let reused = self.nodes.get(node).is_some_and(|subject| subject.retired)
                && self.log.mirror.node(*id).is_some_and(|record| !record.removed)
                && !self.log.members.iter().any(|member| member.node == *id);
            if node != count && !reused {
                continue;
            }
            let mut fresh = Node::new(node, count + 1, 0);
            fresh.max_version = stratavore_model::NEWEST_CLUSTER_VERSION;
            fresh.up = false;
            if reused {
                fresh.life = self.nodes[node].life + 1;
                self.nodes[node] = fresh;
            } else {
                self.nodes.push(fresh);
            }
            let life = self.nodes[node].life;
            self.at(self.now + 100 * MS, SimEvent::NodeStart { node, life });
            self.publish_voters();
        }
    }
}
