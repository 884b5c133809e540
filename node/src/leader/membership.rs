//! The leader's loop that makes the Raft membership match the nodes that are registered in the replicated
//! state (rule P21 in docs/protocol.md). It compares the two, makes the first change that is needed, and
//! compares again.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::{MemberInfo, MembershipError};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// A cluster has 1, 3 or 5 voters. More would slow every write, and a cluster at one site need not survive
/// more than two failures.
const VOTERS_MAX: usize = 5;

/// The polling interval while a learner catches up or a change must be retried, since no applied entry wakes
/// the loop then.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// The polling interval when there is nothing to do, in case a wake-up is missed.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The current Raft membership and the registered nodes, from which the next change is computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    pub me: NodeId,
    pub members: Vec<MemberInfo>,
    /// Whether Raft is in joint consensus, that is, in the middle of a change.
    pub joint: bool,
    /// Nodes that should be in the cluster, and their addresses.
    pub registered: Vec<(NodeId, String)>,
    /// Learners whose log is close to the leader's.
    pub caught_up: BTreeSet<NodeId>,
}

/// The next change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add the node as a learner.
    Learner { node: NodeId, address: String },
    /// Update the member's Raft address.
    Address { node: NodeId, address: String },
    /// Make exactly these members the voters.
    Voters(BTreeSet<NodeId>),
    /// Remove this learner.
    Drop(NodeId),
    /// This node was removed, and must transfer leadership before it can leave.
    HandOver,
}

impl Members {
    /// The node's registered address. `None` means that the node should not be in the cluster.
    fn address_of(&self, node: NodeId) -> Option<&String> {
        self.registered.iter().find(|(id, _)| *id == node).map(|(_, address)| address)
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|member| member.voter).map(|member| member.node).collect()
    }

    /// The first change that is needed, if any.
    #[must_use]
    pub fn next(&self) -> Option<MembershipChange> {
        if self.joint {
            return None;
        }
        let leaving = self.address_of(self.me).is_none();
        if leaving && self.voters().iter().any(|voter| self.address_of(*voter).is_some()) {
            return Some(MembershipChange::HandOver);
        }
        self.add_missing_node()
            .or_else(|| self.update_address())
            .or_else(|| self.change_voters())
            .or_else(|| self.drop_removed_learner())
    }

    fn add_missing_node(&self) -> Option<MembershipChange> {
        let missing = |(node, _): &&(NodeId, String)| !self.members.iter().any(|member| member.node == *node);
        let (node, address) = self.registered.iter().find(missing)?.clone();
        Some(MembershipChange::Learner { node, address })
    }

    fn update_address(&self) -> Option<MembershipChange> {
        self.members.iter().find_map(|member| {
            let address = self.address_of(member.node).filter(|address| **address != member.raft_address)?;
            Some(MembershipChange::Address { node: member.node, address: address.clone() })
        })
    }

    /// Computes the desired voters: an odd number, preferring this node, then the current voters, then
    /// learners that have caught up. A voter is demoted only if its node was removed, or to keep the number
    /// odd.
    fn change_voters(&self) -> Option<MembershipChange> {
        let voters = self.voters();
        let staying = voters.iter().filter(|voter| self.address_of(**voter).is_some()).copied();
        let learners =
            self.caught_up.iter().filter(|node| !voters.contains(node) && self.address_of(**node).is_some());
        let mut candidates: Vec<NodeId> = staying.chain(learners.copied()).collect();
        // Move this node to the front. The sort is stable, so current voters stay before the learners.
        candidates.sort_by_key(|node| *node != self.me);
        let count = candidates.len().min(VOTERS_MAX);
        candidates.truncate(if count.is_multiple_of(2) { count.saturating_sub(1) } else { count });
        let target: BTreeSet<NodeId> = candidates.into_iter().collect();
        let has_removed_voter = voters.iter().any(|voter| self.address_of(*voter).is_none());
        let due =
            !target.is_empty() && target != voters && (has_removed_voter || target.len() > voters.len());
        due.then_some(MembershipChange::Voters(target))
    }

    fn drop_removed_learner(&self) -> Option<MembershipChange> {
        let is_removed = |member: &&MemberInfo| !member.voter && self.address_of(member.node).is_none();
        self.members.iter().find(is_removed).map(|member| MembershipChange::Drop(member.node))
    }
}

fn registered(state: &State) -> Vec<(NodeId, String)> {
    let present = state.nodes().filter(|node| !node.removed);
    present.map(|node| (node.id, node.addresses.raft.clone())).collect()
}

/// The task that runs for one term of this node as leader.
pub(crate) struct Membership {
    term: Term,
    me: NodeId,
}

impl Membership {
    pub(crate) fn new(term: Term, me: NodeId) -> Self {
        Self { term, me }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut applied = self.term.raft.applied();
        loop {
            applied.mark_unchanged();
            let pause = tokio::select! {
                () = stop.cancelled() => return,
                pause = self.round() => pause,
            };
            tokio::select! {
                () = stop.cancelled() => return,
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Compares once, and makes at most one change. Returns how long to sleep if no entry is applied meanwhile.
    async fn round(&self) -> Duration {
        let raft = &self.term.raft;
        let view = raft.membership();
        let caught_up = |member: &&MemberInfo| !member.voter && raft.is_caught_up(member.node);
        let snapshot = Members {
            me: self.me,
            joint: view.joint,
            registered: raft.read(registered),
            caught_up: view.members.iter().filter(caught_up).map(|member| member.node).collect(),
            members: view.members.clone(),
        };
        let Some(step) = snapshot.next() else {
            let waiting = snapshot.joint || snapshot.members.iter().any(|member| !member.voter);
            return if waiting { BUSY_INTERVAL } else { IDLE_INTERVAL };
        };
        tracing::info!(?step, "membership changes");
        let result = match step {
            MembershipChange::Learner { node, address } => raft.add_learner(&view, node, address).await,
            MembershipChange::Address { node, address } => raft.set_address(&view, node, address).await,
            MembershipChange::Voters(voters) => raft.set_voters(&view, voters).await,
            MembershipChange::Drop(node) => raft.remove_learner(&view, node).await,
            MembershipChange::HandOver => raft
                .transfer_leadership(None)
                .await
                .map(drop)
                .map_err(|error| MembershipError::Failed(error.to_string())),
        };
        if let Err(error) = result {
            tracing::info!(%error, "the membership change failed; retrying");
        }
        BUSY_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members as node 1 sees them when it leads.
    fn snapshot(voters: &[u64], learners: &[u64], registered: &[u64], caught_up: &[u64]) -> Members {
        let address = |id: u64| format!("10.0.0.{id}:50053");
        let member = |voter| {
            move |id: &u64| MemberInfo {
                node: NodeId(*id),
                raft_address: format!("10.0.0.{id}:50053"),
                voter,
            }
        };
        Members {
            me: NodeId(1),
            members: voters.iter().map(member(true)).chain(learners.iter().map(member(false))).collect(),
            joint: false,
            registered: registered.iter().map(|id| (NodeId(*id), address(*id))).collect(),
            caught_up: caught_up.iter().map(|id| NodeId(*id)).collect(),
        }
    }

    fn voters(ids: &[u64]) -> Option<MembershipChange> {
        Some(MembershipChange::Voters(ids.iter().map(|id| NodeId(*id)).collect()))
    }

    #[test]
    fn p21_a_registered_node_becomes_a_learner_first() {
        let step = snapshot(&[1], &[], &[1, 2], &[]).next();
        assert_eq!(
            step,
            Some(MembershipChange::Learner { node: NodeId(2), address: "10.0.0.2:50053".into() })
        );
    }

    #[test]
    fn p21_a_second_node_alone_stays_a_learner() {
        assert_eq!(snapshot(&[1], &[2], &[1, 2], &[2]).next(), None);
    }

    #[test]
    fn p21_learners_are_promoted_in_pairs_when_both_have_caught_up() {
        assert_eq!(snapshot(&[1], &[2, 3], &[1, 2, 3], &[2]).next(), None);
        assert_eq!(snapshot(&[1], &[2, 3], &[1, 2, 3], &[2, 3]).next(), voters(&[1, 2, 3]));
        assert_eq!(snapshot(&[1, 2, 3], &[4], &[1, 2, 3, 4], &[4]).next(), None);
        let five = snapshot(&[1, 2, 3], &[4, 5], &[1, 2, 3, 4, 5], &[4, 5]);
        assert_eq!(five.next(), voters(&[1, 2, 3, 4, 5]));
        let seven = snapshot(&[1, 2, 3, 4, 5], &[6, 7], &[1, 2, 3, 4, 5, 6, 7], &[6, 7]);
        assert_eq!(seven.next(), None);
    }

    #[test]
    fn p21_a_removed_voter_is_exchanged_for_a_learner_by_one_change() {
        assert_eq!(snapshot(&[1, 2, 3], &[4], &[1, 2, 4], &[4]).next(), voters(&[1, 2, 4]));
    }

    #[test]
    fn p21_without_a_learner_the_number_of_voters_stays_odd() {
        assert_eq!(snapshot(&[1, 2, 3], &[], &[1, 2], &[]).next(), voters(&[1]));
        assert_eq!(snapshot(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4], &[]).next(), voters(&[1, 2, 3]));
    }

    #[test]
    fn p21_one_change_at_a_time() {
        let joint = Members { joint: true, ..snapshot(&[1], &[], &[1, 2], &[]) };
        assert_eq!(joint.next(), None);
    }

    #[test]
    fn a_removed_learner_is_dropped_and_a_removed_leader_hands_over_first() {
        assert_eq!(snapshot(&[1], &[2], &[1], &[2]).next(), Some(MembershipChange::Drop(NodeId(2))));
        assert_eq!(snapshot(&[1, 2, 3], &[], &[2, 3], &[]).next(), Some(MembershipChange::HandOver));
    }

    #[test]
    fn the_address_of_a_moved_node_is_updated() {
        let mut snapshot = snapshot(&[1, 2, 3], &[], &[1, 2, 3], &[]);
        snapshot.registered[1].1 = "10.0.9.9:7".into();
        let step = snapshot.next();
        assert_eq!(step, Some(MembershipChange::Address { node: NodeId(2), address: "10.0.9.9:7".into() }));
    }
}
