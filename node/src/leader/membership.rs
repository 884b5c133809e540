//! The leader's loop that makes the Raft membership match the list of registered nodes in the replicated state (rule P21 in
//! docs/internals/protocol.md). The loop compares the two, makes the first change that is needed, and compares again.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::{MemberInfo, MembershipError};
use tokio_util::sync::CancellationToken;

use crate::term::Term;

/// A cluster has 1, 3 or 5 voters. More voters would slow every write, and five already survive two failed nodes, which is enough
/// for a cluster in one location.
const VOTERS_MAX: usize = 5;

/// The polling interval during a change, and while there are learners. The loop normally wakes when a log entry is applied, but
/// no entry is applied when a learner catches up or a change fails.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// The polling interval when there is nothing to do, in case a wake-up is missed.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The current Raft membership and the registered nodes, from which the next change is computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipInputs {
    pub me: NodeId,
    pub members: Vec<MemberInfo>,
    /// While a change of voters is half done, the voters that it leads to.
    pub next_voters: Option<BTreeSet<NodeId>>,
    /// The nodes that should be in the cluster, with their Raft addresses. A node that an operator has removed is not listed.
    pub registered: Vec<(NodeId, String)>,
    /// The learners that have replicated all, or nearly all, of the leader's log.
    pub caught_up: BTreeSet<NodeId>,
}

/// One change to the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add the node as a learner.
    AddLearner { node: NodeId, address: String },
    /// Update the member's Raft address.
    SetAddress { node: NodeId, address: String },
    /// Make exactly these members the voters.
    SetVoters(BTreeSet<NodeId>),
    /// Remove this learner.
    RemoveLearner(NodeId),
    /// This node must not go on leading, because it is no longer registered or has no vote.
    TransferLeadership,
}

impl MembershipInputs {
    /// The node's registered address. `None` means that the node should not be in the cluster.
    fn registered_address(&self, node: NodeId) -> Option<&String> {
        self.registered.iter().find(|(id, _)| *id == node).map(|(_, address)| address)
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|member| member.is_voter).map(|member| member.node).collect()
    }

    /// The first change that is needed, if any.
    #[must_use]
    pub fn next_change(&self) -> Option<MembershipChange> {
        // The leader that began this change was interrupted. Raft does not finish it by itself.
        if let Some(voters) = &self.next_voters {
            return Some(MembershipChange::SetVoters(voters.clone()));
        }
        let leaving = self.registered_address(self.me).is_none();
        // Leadership can go only to a voter that is still registered. If there is none, the steps below must first promote a learner.
        let has_successor = self.voters().iter().any(|voter| self.registered_address(*voter).is_some());
        if leaving && has_successor {
            return Some(MembershipChange::TransferLeadership);
        }
        self.add_missing_node()
            .or_else(|| self.update_address())
            .or_else(|| self.change_voters())
            .or_else(|| self.drop_removed_learner())
            .or_else(|| {
                // Finishing another leader's change can take this node's vote.
                (has_successor && !self.voters().contains(&self.me))
                    .then_some(MembershipChange::TransferLeadership)
            })
    }

    fn add_missing_node(&self) -> Option<MembershipChange> {
        let is_missing =
            |(node, _): &&(NodeId, String)| !self.members.iter().any(|member| member.node == *node);
        let (node, address) = self.registered.iter().find(is_missing)?.clone();
        Some(MembershipChange::AddLearner { node, address })
    }

    fn update_address(&self) -> Option<MembershipChange> {
        self.members.iter().find_map(|member| {
            let address =
                self.registered_address(member.node).filter(|address| **address != member.raft_address)?;
            Some(MembershipChange::SetAddress { node: member.node, address: address.clone() })
        })
    }

    /// Returns a new set of voters if one is needed. The set has an odd size, and is filled with this node first, then the
    /// current voters, then learners that have caught up. A voter is demoted only if it is no longer registered, or to keep the
    /// number of voters odd.
    fn change_voters(&self) -> Option<MembershipChange> {
        let voters = self.voters();
        let staying_voters =
            voters.iter().filter(|voter| self.registered_address(**voter).is_some()).copied();
        let learners = self
            .caught_up
            .iter()
            .filter(|node| !voters.contains(node) && self.registered_address(**node).is_some());
        let mut candidates: Vec<NodeId> = staying_voters.chain(learners.copied()).collect();
        // Move this node to the front. The sort is stable, so current voters stay before the learners.
        candidates.sort_by_key(|node| *node != self.me);
        let count = candidates.len().min(VOTERS_MAX);
        candidates.truncate(if count.is_multiple_of(2) { count.saturating_sub(1) } else { count });
        let target: BTreeSet<NodeId> = candidates.into_iter().collect();
        let has_removed_voter = voters.iter().any(|voter| self.registered_address(*voter).is_none());
        let is_needed =
            !target.is_empty() && target != voters && (has_removed_voter || target.len() > voters.len());
        is_needed.then_some(MembershipChange::SetVoters(target))
    }

    fn drop_removed_learner(&self) -> Option<MembershipChange> {
        let is_removed =
            |member: &&MemberInfo| !member.is_voter && self.registered_address(member.node).is_none();
        self.members.iter().find(is_removed).map(|member| MembershipChange::RemoveLearner(member.node))
    }
}

fn registered_nodes(state: &State) -> Vec<(NodeId, String)> {
    let not_removed = state.nodes().filter(|node| !node.removed);
    not_removed.map(|node| (node.id, node.addresses.raft.clone())).collect()
}

/// The task that runs the loop while this node is the leader. Each Raft term gets a new task.
pub(crate) struct MembershipTask {
    /// The term that this node leads, with the handle for calls to Raft.
    term: Term,
    me: NodeId,
}

impl MembershipTask {
    pub(crate) fn new(term: Term, me: NodeId) -> Self {
        Self { term, me }
    }

    /// Runs until `stop` is cancelled, which happens when the term ends.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut applied_watch = self.term.raft.subscribe_to_applied_index();
        loop {
            applied_watch.mark_unchanged();
            let pause = tokio::select! {
                () = stop.cancelled() => return,
                pause = self.reconcile_once() => pause,
            };
            tokio::select! {
                () = stop.cancelled() => return,
                changed = applied_watch.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Compares once, and makes at most one change. Returns how long to sleep if no entry is applied meanwhile.
    async fn reconcile_once(&self) -> Duration {
        let raft = &self.term.raft;
        let current = raft.membership();
        let is_caught_up_learner = |member: &&MemberInfo| !member.is_voter && raft.is_caught_up(member.node);
        let inputs = MembershipInputs {
            me: self.me,
            next_voters: current.next_voters.clone(),
            registered: raft.read(registered_nodes),
            caught_up: current
                .members
                .iter()
                .filter(is_caught_up_learner)
                .map(|member| member.node)
                .collect(),
            members: current.members.clone(),
        };
        let Some(change) = inputs.next_change() else {
            let is_busy = inputs.members.iter().any(|member| !member.is_voter);
            return if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL };
        };
        tracing::info!(step = ?change, "changing the membership");
        let result = match change {
            MembershipChange::AddLearner { node, address } => raft.add_learner(&current, node, address).await,
            MembershipChange::SetAddress { node, address } => raft.set_address(&current, node, address).await,
            MembershipChange::SetVoters(voters) => raft.set_voters(&current, voters).await,
            MembershipChange::RemoveLearner(node) => raft.remove_learner(&current, node).await,
            MembershipChange::TransferLeadership => raft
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

    /// Builds the inputs for node 1, which is the leader. The arguments are lists of node ids.
    fn inputs(voters: &[u64], learners: &[u64], registered: &[u64], caught_up: &[u64]) -> MembershipInputs {
        let address = |id: u64| format!("10.0.0.{id}:50053");
        let member = |voter| {
            move |id: &u64| MemberInfo {
                node: NodeId(*id),
                raft_address: format!("10.0.0.{id}:50053"),
                is_voter: voter,
            }
        };
        MembershipInputs {
            me: NodeId(1),
            members: voters.iter().map(member(true)).chain(learners.iter().map(member(false))).collect(),
            next_voters: None,
            registered: registered.iter().map(|id| (NodeId(*id), address(*id))).collect(),
            caught_up: caught_up.iter().map(|id| NodeId(*id)).collect(),
        }
    }

    fn change_to_voters(ids: &[u64]) -> Option<MembershipChange> {
        Some(MembershipChange::SetVoters(ids.iter().map(|id| NodeId(*id)).collect()))
    }

    #[test]
    fn p21_a_registered_node_becomes_a_learner_first() {
        let change = inputs(&[1], &[], &[1, 2], &[]).next_change();
        assert_eq!(
            change,
            Some(MembershipChange::AddLearner { node: NodeId(2), address: "10.0.0.2:50053".into() })
        );
    }

    #[test]
    fn p21_a_second_node_alone_stays_a_learner() {
        assert_eq!(inputs(&[1], &[2], &[1, 2], &[2]).next_change(), None);
    }

    #[test]
    fn p21_learners_are_promoted_in_pairs_when_both_have_caught_up() {
        assert_eq!(inputs(&[1], &[2, 3], &[1, 2, 3], &[2]).next_change(), None);
        assert_eq!(inputs(&[1], &[2, 3], &[1, 2, 3], &[2, 3]).next_change(), change_to_voters(&[1, 2, 3]));
        assert_eq!(inputs(&[1, 2, 3], &[4], &[1, 2, 3, 4], &[4]).next_change(), None);
        let five = inputs(&[1, 2, 3], &[4, 5], &[1, 2, 3, 4, 5], &[4, 5]);
        assert_eq!(five.next_change(), change_to_voters(&[1, 2, 3, 4, 5]));
        let seven = inputs(&[1, 2, 3, 4, 5], &[6, 7], &[1, 2, 3, 4, 5, 6, 7], &[6, 7]);
        assert_eq!(seven.next_change(), None);
    }

    #[test]
    fn p21_a_removed_voter_is_exchanged_for_a_learner_by_one_change() {
        assert_eq!(inputs(&[1, 2, 3], &[4], &[1, 2, 4], &[4]).next_change(), change_to_voters(&[1, 2, 4]));
    }

    #[test]
    fn p21_without_a_learner_the_number_of_voters_stays_odd() {
        assert_eq!(inputs(&[1, 2, 3], &[], &[1, 2], &[]).next_change(), change_to_voters(&[1]));
        assert_eq!(
            inputs(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4], &[]).next_change(),
            change_to_voters(&[1, 2, 3])
        );
    }

    #[test]
    fn p21_one_change_at_a_time() {
        let next_voters = Some([NodeId(2)].into());
        let half_done = MembershipInputs { next_voters, ..inputs(&[1, 2, 3], &[], &[1, 2, 4], &[]) };
        assert_eq!(half_done.next_change(), change_to_voters(&[2]), "before node 4 is added");
    }

    #[test]
    fn a_leader_without_a_vote_gets_one_or_transfers_leadership() {
        assert_eq!(inputs(&[2], &[1, 4], &[1, 2, 4], &[1, 4]).next_change(), change_to_voters(&[1, 2, 4]));
        assert_eq!(
            inputs(&[2], &[1], &[1, 2], &[1]).next_change(),
            Some(MembershipChange::TransferLeadership)
        );
    }

    #[test]
    fn a_removed_learner_is_dropped_and_a_removed_leader_transfers_leadership_first() {
        assert_eq!(
            inputs(&[1], &[2], &[1], &[2]).next_change(),
            Some(MembershipChange::RemoveLearner(NodeId(2)))
        );
        assert_eq!(
            inputs(&[1, 2, 3], &[], &[2, 3], &[]).next_change(),
            Some(MembershipChange::TransferLeadership)
        );
    }

    #[test]
    fn the_address_of_a_moved_node_is_updated() {
        let mut moved = inputs(&[1, 2, 3], &[], &[1, 2, 3], &[]);
        moved.registered[1].1 = "10.0.9.9:7".into();
        let change = moved.next_change();
        assert_eq!(
            change,
            Some(MembershipChange::SetAddress { node: NodeId(2), address: "10.0.9.9:7".into() })
        );
    }
}
