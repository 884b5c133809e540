//! The safety check of `stratavored recover --lost-quorum`, which makes one node continue alone. It first
//! asks the other nodes whether the quorum is really lost. A node that is only cut off, or whose own
//! directory is damaged, must not create a second cluster beside one that still works (rule P1 in
//! docs/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_certs::Credentials;
use stratavore_model::NodeId;
use stratavore_proto::v1::GetStatusRequest;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::convert::id;
use crate::identity::removal::{Removal, format_nodes, no_quorum_is_left};
use crate::link::certificate::node_credentials;
use crate::peer::dial;
use crate::program::data_dir::{self, DataDir, NodeFile};
use crate::program::exit::{Code, Failure};

/// A node without a leader answers only after its own wait for one has timed out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// Another node's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerStatus {
    /// The peer is part of a quorum.
    Quorum,
    /// The peer is running but has no quorum.
    NoQuorum,
    /// The peer says that this node was removed.
    Removed,
}

/// The result of all answers together.
#[derive(Debug, Clone, PartialEq, Eq)]
enum QuorumCheck {
    /// No answer contradicts the loss of the quorum.
    Lost,
    /// These nodes are part of a working quorum.
    Serving(BTreeSet<NodeId>),
    /// Enough nodes are running for a quorum, counting this one.
    QuorumPossible(BTreeSet<NodeId>),
    /// These nodes say that this node was removed, and the other voters are too few for a quorum.
    Removed(BTreeSet<NodeId>),
}

fn check_quorum(
    me: NodeId,
    voters: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, PeerStatus>,
) -> QuorumCheck {
    let nodes_with = |wanted: PeerStatus| -> BTreeSet<NodeId> {
        answers.iter().filter(|(_, status)| **status == wanted).map(|(node, _)| *node).collect()
    };
    let serving = nodes_with(PeerStatus::Quorum);
    if !serving.is_empty() {
        return QuorumCheck::Serving(serving);
    }
    let removed = nodes_with(PeerStatus::Removed);
    if !removed.is_empty() && no_quorum_is_left(voters, &removed) {
        return QuorumCheck::Removed(removed);
    }
    let running: BTreeSet<NodeId> = nodes_with(PeerStatus::NoQuorum).intersection(voters).copied().collect();
    let enough = running.len() + usize::from(voters.contains(&me)) > voters.len() / 2;
    if enough && !running.is_empty() { QuorumCheck::QuorumPossible(running) } else { QuorumCheck::Lost }
}

/// Asks every other known node, and succeeds only if the quorum seems lost.
///
/// # Errors
/// The quorum is not lost, or this node was removed; with what to do instead.
pub(crate) async fn check_quorum_is_lost(dir: &DataDir, node: &NodeFile) -> Result<(), Failure> {
    let (state, members) = match stratavore_raft::read_applied_state(dir.path()) {
        Ok(applied) => applied,
        Err(error) => {
            tracing::warn!(%error, "the other members are unknown, so their quorum cannot be checked");
            return Ok(());
        }
    };
    let me = NodeId(node.node_id);
    let stored = dir.credentials(node)?;
    // Present a certificate from every CA, because a peer that was away may not know the newest one.
    let reissued =
        state.cluster().map(|cluster| node_credentials(cluster, me, stored.key(), &[], id::now().0 / 1000));
    let credentials = Arc::new(reissued.transpose().unwrap_or_default().unwrap_or(stored));
    let others = state.nodes().filter(|other| !other.removed && other.id != me);
    let asked = others.map(|other| {
        let credentials = credentials.clone();
        async move { Some((other.id, ask(&credentials, other.id, &other.addresses.grpc).await?)) }
    });
    let answers = join_all(asked).await.into_iter().flatten().collect();
    let verdict = check_quorum(me, &members.voters().collect(), &answers);
    // Two pieces of advice for the errors below.
    let again = format!("run `stratavore cluster remove {me}` and let it join again with an empty directory");
    let run = format!("start this node with `stratavored run --data-dir {}`", dir.path().display());
    match verdict {
        QuorumCheck::Lost => Ok(()),
        QuorumCheck::Removed(by) => Err(data_dir::removed(me.0, &format!("{} say so", format_nodes(&by)))),
        QuorumCheck::Serving(by) => Err(Failure::saying(
            Code::Conflict,
            format!("the quorum is not lost: it is reported by {}", format_nodes(&by)),
            if stratavore_raft::is_half_recovered(dir.path()) {
                format!("this directory is half recovered: {again}")
            } else {
                format!("{run}: it catches up by itself. If it cannot start, {again}")
            },
        )),
        QuorumCheck::QuorumPossible(by) => Err(Failure::saying(
            Code::Conflict,
            format!("the quorum is not lost: this node would form one with {}", format_nodes(&by)),
            format!(
                "{run}. If its directory is damaged, the other's data is complete: stop that one and recover it instead"
            ),
        )),
    }
}

/// Asks one node for its status. Returns `None` if that node does not answer at `address`.
async fn ask(credentials: &Credentials, node: NodeId, address: &str) -> Option<PeerStatus> {
    // The connection records in `removal` whether the peer says that this node's key was removed.
    let removal = Removal::new();
    let asking = async {
        let channel = dial::channel(credentials, node, address, &removal).await.ok()?;
        let status = ClusterServiceClient::new(channel).get_status(GetStatusRequest::default()).await;
        Some(status.map_or(PeerStatus::NoQuorum, |status| {
            if status.into_inner().quorum { PeerStatus::Quorum } else { PeerStatus::NoQuorum }
        }))
    };
    let status = match tokio::time::timeout(ANSWER_TIMEOUT, asking).await {
        Ok(status) => status?,
        // A node that does not answer in time is not serving.
        Err(_) => return None,
    };
    Some(if removal.is_reported() { PeerStatus::Removed } else { status })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn check_with(voters: &[u64], answers: &[(u64, PeerStatus)]) -> QuorumCheck {
        check_quorum(
            NodeId(2),
            &set(voters),
            &answers.iter().map(|(node, status)| (NodeId(*node), *status)).collect(),
        )
    }

    #[test]
    fn p1_a_node_may_continue_alone_only_if_no_quorum_is_possible() {
        use PeerStatus::{NoQuorum, Quorum, Removed};
        assert_eq!(check_with(&[1, 2, 3], &[]), QuorumCheck::Lost);
        assert_eq!(check_with(&[1, 2, 3], &[(1, Quorum), (3, NoQuorum)]), QuorumCheck::Serving(set(&[1])));
        assert_eq!(check_with(&[1, 2, 3], &[(3, NoQuorum)]), QuorumCheck::QuorumPossible(set(&[3])));
        assert_eq!(check_with(&[1, 2, 3, 4, 5], &[(3, NoQuorum)]), QuorumCheck::Lost);
        assert_eq!(check_with(&[1, 2, 3], &[(7, NoQuorum)]), QuorumCheck::Lost, "it has no vote");
        assert_eq!(check_with(&[1, 2, 3], &[(1, Removed), (3, Removed)]), QuorumCheck::Removed(set(&[1, 3])));
        assert_eq!(
            check_with(&[1, 2, 3], &[(1, Removed)]),
            QuorumCheck::Lost,
            "node 1 may have been recovered alone"
        );
        assert_eq!(check_with(&[2], &[]), QuorumCheck::Lost);
    }
}
