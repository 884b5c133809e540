//! Transfers Raft leadership and prepares the removal of a node, at an administrator's request. Any node accepts such a request, and
//! forwards a transfer to the leader.

use stratavore_model::{Code, NodeId, Rejected};
use stratavore_raft::ReadError;

use crate::api::Api;
use crate::api::error::ApiError;

/// Stands for a node id when any voter may become the leader.
const ANY_VOTER: u64 = 0;

impl Api {
    /// Transfers leadership to `node`, or to any voter if it is 0, and returns the new leader. If this node is not the leader, it
    /// forwards the request.
    ///
    /// # Errors
    /// Fails if `node` is not a voter, there is no leader, or no node can take over.
    pub(super) async fn hand_over_anywhere(&self, node: u64) -> Result<u64, ApiError> {
        let leader = self.raft.metrics().leader;
        match leader {
            Some(leader) if leader == self.node => self.hand_over_here(node).await,
            Some(leader) => self.channels.hand_over(leader, node).await,
            None => Err(ReadError::NotLeader { leader: None }.into()),
        }
    }

    /// Transfers leadership from this node to `node`, or to any voter if it is 0.
    ///
    /// # Errors
    /// Fails like [`Self::hand_over_anywhere`], and also if this node is not the leader.
    pub(super) async fn hand_over_here(&self, node: u64) -> Result<u64, ApiError> {
        let to = (node != ANY_VOTER).then_some(NodeId(node));
        if let Some(to) = to {
            check_voter(&self.voters(), to)?;
            if to == self.node && self.raft.metrics().leader == Some(self.node) {
                return Ok(to.0);
            }
        }
        let leader = self.raft.transfer_leadership(to).await?;
        Ok(leader.0)
    }

    /// Checks that an odd number of voters remains without `node`, unless `allow_even` is set. If `node` is the leader, transfers
    /// leadership first, so that its removal causes no election.
    ///
    /// # Errors
    /// Fails if there is no quorum, an even number would remain, or the transfer fails.
    pub(super) async fn prepare_removal(&self, node: NodeId, allow_even: bool) -> Result<(), ApiError> {
        // Decide on an up-to-date state, which a quorum has confirmed.
        self.confirm_read().await?;
        let members: Vec<NodeId> =
            self.raft.read(|state| state.nodes().filter(|node| !node.removed).map(|node| node.id).collect());
        check_odd_voters_remain(&self.voters(), &members, node, allow_even)?;
        let leads = self.raft.metrics().leader == Some(node);
        if leads && members.len() > 1 {
            self.hand_over_anywhere(ANY_VOTER).await?;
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
    Err(Rejected::new(Code::NodeNotFound, message, "look at `stratavore cluster status`").field("node"))
}

/// Refuses a removal that would leave an even number of voters. If there is a learner, it replaces the voter, and the number stays the
/// same (rule P21 in docs/protocol.md).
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
        "{remaining} voters would be left, which tolerate no more failures than {} would, so one would lose its vote",
        remaining - 1
    );
    let advice = "let another node join first (stratavore token create --role node), or give --allow-even";
    Err(Rejected::new(Code::BadArgument, message, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn p21_a_voter_leaves_when_another_takes_its_place_or_the_even_number_is_wanted() {
        let check = |voters: &[u64], learners: &[u64], leaving, allow_even| {
            let members = nodes(&[voters, learners].concat());
            check_odd_voters_remain(&nodes(voters), &members, NodeId(leaving), allow_even).is_ok()
        };
        assert!(!check(&[1, 2, 3], &[], 3, false), "two voters would be left");
        assert!(check(&[1, 2, 3], &[], 3, true));
        assert!(check(&[1, 2, 3], &[4], 3, false), "node 4 gets the vote");
        assert!(check(&[1, 2, 3], &[4], 4, false), "a learner has no vote to lose");
        assert!(check(&[1, 2], &[], 2, false), "one voter is left");
        assert!(check(&[1], &[], 1, false), "the last node is refused by the state itself");
        assert!(check(&[1, 2, 3], &[], 9, false), "an unknown node is refused by the state itself");
    }

    #[test]
    fn only_a_voter_can_become_leader() {
        let voters = nodes(&[1, 2, 3]);
        assert!(check_voter(&voters, NodeId(2)).is_ok());
        assert_eq!(check_voter(&voters, NodeId(4)).unwrap_err().code, Code::NodeNotFound);
    }
}
