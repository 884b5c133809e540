//! Reads and changes the Raft membership. Changes happen one at a time (rule P21 in docs/internals/protocol.md): each change takes the
//! [`MembershipView`] that the caller last read, and fails if the membership has changed since.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ChangeMembershipRequest, Precondition};
use stratavore_model::NodeId;
use tokio::sync::watch;

use crate::client::handle::Handle;
use crate::cluster::leadership::CAUGHT_UP_LAG;
use crate::error::MembershipError;
use crate::types::{LogId, Member, StoredMembership, TypeConfig};

/// Voters that lose their vote stay as learners until [`Handle::remove_learner`].
const KEEP_AS_LEARNERS: bool = true;

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub node: NodeId,
    pub raft_address: String,
    pub is_voter: bool,
}

/// The membership at one moment. The methods that change the membership take a view, to detect a concurrent change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipView {
    pub members: Vec<MemberInfo>,
    /// While a change of voters is half done (joint consensus), the voters that it leads to.
    pub next_voters: Option<BTreeSet<NodeId>>,
    /// The id of the log entry that set this membership.
    log_id: Option<LogId>,
}

/// A member's replication progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberProgress {
    pub node: NodeId,
    pub is_voter: bool,
    /// The highest index up to which the member's log is known to match the leader's; 0 if nothing is known.
    pub matched: u64,
    /// The number of entries in the leader's log after `matched`.
    pub lag: u64,
}

impl MembershipView {
    /// Nodes with a vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|member| member.is_voter).map(|member| member.node)
    }
}

/// Converts openraft's record of the membership to a view.
pub(crate) fn membership_view(stored: &StoredMembership) -> MembershipView {
    let voters: BTreeSet<u64> = stored.voter_ids().collect();
    let members = stored
        .nodes()
        .map(|(id, member)| MemberInfo {
            node: NodeId(*id),
            raft_address: member.raft_address.clone(),
            is_voter: voters.contains(id),
        })
        .collect();
    let next_voters = match stored.get_joint_config().as_slice() {
        [_, .., next] => Some(next.iter().copied().map(NodeId).collect()),
        _ => None,
    };
    MembershipView { members, next_voters, log_id: *stored.log_id() }
}

impl Handle {
    /// The ids of the voters. There is normally one set. During a change of voters there are two: the old set and the new set.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<Vec<u64>> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_joint_config().iter().map(|set| set.iter().copied().collect()).collect()
    }

    /// The newest membership that this node knows, whether or not it is committed.
    #[must_use]
    pub fn membership(&self) -> MembershipView {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        membership_view(&metrics.membership_config)
    }

    /// Adds a node as a learner, or changes a learner's address.
    ///
    /// # Errors
    /// See [`MembershipError`]. A conflict means that the membership has changed since `expected` was read.
    pub async fn add_learner(
        &self,
        expected: &MembershipView,
        node: NodeId,
        raft_address: String,
    ) -> Result<(), MembershipError> {
        let nodes = BTreeMap::from([(node.0, Member { raft_address })]);
        self.commit_change(expected, ChangeMembers::AddNodes(nodes)).await
    }

    /// Tells all members the new address of the member `node` (rule P21).
    pub async fn set_address(
        &self,
        expected: &MembershipView,
        node: NodeId,
        raft_address: String,
    ) -> Result<(), MembershipError> {
        let nodes = BTreeMap::from([(node.0, Member { raft_address })]);
        self.commit_change(expected, ChangeMembers::SetNodes(nodes)).await
    }

    /// Makes exactly these members the voters, in a single change. The leader uses this to promote two learners at once, which
    /// keeps the number of voters odd, and to replace a dead voter with a learner. Voters that are left out become learners;
    /// removing them is a separate step.
    ///
    /// The change takes two log entries, and only this call writes the second. If it is interrupted, somebody must call it again
    /// with [`MembershipView::next_voters`].
    pub async fn set_voters(
        &self,
        expected: &MembershipView,
        voters: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), MembershipError> {
        let voters: BTreeSet<u64> = voters.into_iter().map(|node| node.0).collect();
        self.commit_change(expected, ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Removes a learner. Its id is never reused.
    pub async fn remove_learner(
        &self,
        expected: &MembershipView,
        node: NodeId,
    ) -> Result<(), MembershipError> {
        self.commit_change(expected, ChangeMembers::RemoveNodes(BTreeSet::from([node.0]))).await
    }

    /// The members' replication progress, as the leader knows it. The result is empty if this node is not the leader.
    #[must_use]
    pub fn progress(&self) -> Vec<MemberProgress> {
        let core = self.core();
        if !core.current_leadership().is_leader {
            return Vec::new();
        }
        let (last_index, matched_by_peer) = (core.last_log(), core.matched_indexes());
        let progress_of = |member: MemberInfo| {
            let matched_if_self = (member.node == core.id()).then_some(last_index);
            let matched =
                matched_if_self.or_else(|| matched_by_peer.get(&member.node.0).copied()).unwrap_or(0);
            let lag = last_index.saturating_sub(matched);
            MemberProgress { node: member.node, is_voter: member.is_voter, matched, lag }
        };
        self.membership().members.into_iter().map(progress_of).collect()
    }

    /// Whether a member's log is close enough to the leader's for the member to become a voter. Only the leader can tell.
    #[must_use]
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        // If `matched` is 0, the member has never answered and might not even be running.
        let caught_up = |progress: &MemberProgress| progress.matched > 0 && progress.lag <= CAUGHT_UP_LAG;
        self.progress().iter().any(|progress| progress.node == node && caught_up(progress))
    }

    /// Returns a receiver whose value becomes true when this node has been permanently removed from the cluster. The process must
    /// then report the removal and exit. A node's id is never reused, so the machine can rejoin only as a new node, with an empty
    /// data directory.
    #[must_use]
    pub fn subscribe_to_removal(&self) -> watch::Receiver<bool> {
        self.shared.removed.subscribe()
    }

    /// Returns the entry for `node` in the newest membership. The entry holds the node's Raft address.
    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node.0).cloned()
    }

    /// Commits `change`, unless the membership differs from `expected`.
    async fn commit_change(
        &self,
        expected: &MembershipView,
        change: ChangeMembers<u64, Member>,
    ) -> Result<(), MembershipError> {
        let precondition = Precondition::LastMembershipLogId { last_membership_log_id: expected.log_id };
        let request = ChangeMembershipRequest::<TypeConfig>::new(change, KEEP_AS_LEARNERS)
            .with_preconditions([precondition]);
        match self.raft().change_membership_with_payload(request).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Err(RaftError::APIError(
                error
                @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)),
            )) => Err(MembershipError::Conflict(error.to_string())),
            Err(error) => Err(MembershipError::Failed(error.to_string())),
        }
    }
}
