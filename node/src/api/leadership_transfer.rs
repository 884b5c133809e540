//! Transfers Raft leadership and prepares the removal of a node, at an administrator's request. Any node accepts such a request.
//! Only the leader can transfer leadership, so other nodes forward that part to it.

use stratavore_model::{Code, NodeId, Rejected};
use stratavore_raft::ReadError;

use crate::api::Api;
use crate::error::ApiError;

/// Passed instead of a node id when it does not matter which voter becomes the leader.
const ANY_VOTER: u64 = 0;

impl Api {
    /// Transfers leadership to `target`, which is a node id or [`ANY_VOTER`], and returns the new leader's id. If this node is
    /// not the leader, it forwards the request to the leader.
    ///
    /// # Errors
    /// Fails if `target` is not a voter, there is no leader, or no node can take over.
    pub(super) async fn transfer_leadership_via_leader(&self, target: u64) -> Result<u64, ApiError> {
        let leader = self.raft.metrics().leader;
        match leader {
            Some(leader) if leader == self.node => self.transfer_own_leadership(target).await,
            // `channels` holds the connections to the other nodes.
            Some(leader) => self.channels.request_leadership_transfer(leader, target).await,
            None => Err(ReadError::NotLeader { leader: None }.into()),
        }
    }

    /// Transfers leadership from this node to `target`, which is a node id or [`ANY_VOTER`].
    ///
    /// # Errors
    /// Fails like [`Self::transfer_leadership_via_leader`], and also if this node is not the leader.
    pub(super) async fn transfer_own_leadership(&self, target: u64) -> Result<u64, ApiError> {
        let successor = (target != ANY_VOTER).then_some(NodeId(target));
        if let Some(successor) = successor {
            check_voter(&self.voters(), successor)?;
            if successor == self.node && self.raft.metrics().leader == Some(self.node) {
                return Ok(successor.0);
            }
        }
        let leader = self.raft.transfer_leadership(successor).await?;
        Ok(leader.0)
    }

    /// Checks that removing `node` leaves an odd number of voters; `allow_even` skips this check. If `node` is the leader, also
    /// transfers leadership to another voter, so that the removal causes no election.
    ///
    /// # Errors
    /// Fails if there is no quorum, an even number of voters would remain, or the transfer fails.
    pub(super) async fn prepare_removal(&self, node: NodeId, allow_even: bool) -> Result<(), ApiError> {
        // Wait until this node has applied everything that is committed, so that the checks use the current membership.
        self.confirm_state_is_current().await?;
        let members: Vec<NodeId> =
            self.raft.read(|state| state.nodes().filter(|node| !node.removed).map(|node| node.id).collect());
        check_odd_voters_remain(&self.voters(), &members, node, allow_even)?;
        let is_leader = self.raft.metrics().leader == Some(node);
        if is_leader && members.len() > 1 {
            self.transfer_leadership_via_leader(ANY_VOTER).await?;
        }
        Ok(())
    }

    fn voters(&self) -> Vec<NodeId> {
        self.raft.membership().voters().collect()
    }
}

fn check_voter(voters: &[NodeId], node: NodeId) -> Result<(), Rejected> {
    if voters.contains(&node) {
        return Ok(());
    }
    let message = format!("node {node} is not a voter of this cluster");
    Err(Rejected::new(Code::NodeNotFound, message, "list the voters with `stratavore cluster status`")
        .with_field("node"))
}

/// Refuses a removal that would leave an even number of voters (rule P21 in docs/internals/protocol.md). Four voters, for example, tolerate
/// no more failures than three. The removal is allowed if there is a learner, because the cluster then promotes the learner in
/// place of the removed voter.
fn check_odd_voters_remain(
    voters: &[NodeId],
    members: &[NodeId],
    leaving: NodeId,
    allow_even: bool,
) -> Result<(), Rejected> {
    let has_learner = members.iter().any(|node| *node != leaving && !voters.contains(node));
    let remaining = voters.len().saturating_sub(1);
    if allow_even
        || has_learner
        || !voters.contains(&leaving)
        || remaining == 0
        || !remaining.is_multiple_of(2)
    {
        return Ok(());
    }
    let message = format!(
        "{remaining} voters would be left, and one of them would lose its vote to keep the number odd: \
         an even number of voters tolerates no more failures than one voter fewer"
    );
    let advice =
        "let another node join first (run `stratavore token create --role node`), or add --allow-even";
    Err(Rejected::new(Code::BadArgument, message, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn p21_a_removal_must_leave_an_odd_number_of_voters_unless_allow_even_is_set() {
        let check = |voters: &[u64], learners: &[u64], leaving, allow_even| {
            let members = nodes(&[voters, learners].concat());
            check_odd_voters_remain(&nodes(voters), &members, NodeId(leaving), allow_even).is_ok()
        };
        assert!(!check(&[1, 2, 3], &[], 3, false), "two voters would be left");
        assert!(check(&[1, 2, 3], &[], 3, true));
        assert!(check(&[1, 2, 3], &[4], 3, false), "learner 4 is promoted");
        assert!(check(&[1, 2, 3], &[4], 4, false), "a learner has no vote to lose");
        assert!(check(&[1, 2], &[], 2, false), "one voter is left");
        assert!(
            check(&[1], &[], 1, false),
            "the state machine, not this check, refuses to remove the last node"
        );
        assert!(
            check(&[1, 2, 3], &[], 9, false),
            "the state machine, not this check, refuses an unknown node"
        );
    }

    #[test]
    fn only_a_voter_can_become_leader() {
        let voters = nodes(&[1, 2, 3]);
        assert!(check_voter(&voters, NodeId(2)).is_ok());
        assert_eq!(check_voter(&voters, NodeId(4)).unwrap_err().code, Code::NodeNotFound);
    }
}
