//! The safety check of `stratavored recover --lost-quorum`, the command that makes one node continue alone. The check asks the
//! other nodes whether the quorum is really lost. The cluster might still work, while this node is merely cut off or has a
//! damaged data directory. Continuing alone would then create a second cluster, which rule P1 in docs/internals/protocol.md forbids.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_certs::Credentials;
use stratavore_model::NodeId;
use stratavore_proto::v1::GetStatusRequest;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::convert::id;
use crate::data_dir::{self, DataDir, NodeFile};
use crate::exit::{Code, Failure};
use crate::identity::issuer::node_credentials;
use crate::identity::removal::{RemovalDetector, format_nodes, no_quorum_is_left};
use crate::peer::dial;

/// How long to wait for another node's answer. The timeout is long because a node that has no leader waits for a leader before
/// answering.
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
    QuorumExists(BTreeSet<NodeId>),
    /// These voters are running, and together with this node they are enough for a quorum.
    QuorumPossible(BTreeSet<NodeId>),
    /// These nodes say that this node was removed. Such a claim can be wrong, because a node that was forced to continue alone
    /// regards all others as removed. So the claim is believed only if no quorum can be formed without the nodes that make the
    /// claim.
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
    let in_quorum = nodes_with(PeerStatus::Quorum);
    if !in_quorum.is_empty() {
        return QuorumCheck::QuorumExists(in_quorum);
    }
    let removal_reporters = nodes_with(PeerStatus::Removed);
    if !removal_reporters.is_empty() && no_quorum_is_left(voters, &removal_reporters) {
        return QuorumCheck::Removed(removal_reporters);
    }
    let running: BTreeSet<NodeId> = nodes_with(PeerStatus::NoQuorum).intersection(voters).copied().collect();
    let is_majority = running.len() + usize::from(voters.contains(&me)) > voters.len() / 2;
    if is_majority && !running.is_empty() { QuorumCheck::QuorumPossible(running) } else { QuorumCheck::Lost }
}

/// Asks every other known node, and succeeds only if the quorum seems lost.
///
/// # Errors
/// Fails if the quorum is not lost, or if this node was removed. The error tells the user what to do instead.
pub(crate) async fn check_quorum_is_lost(dir: &DataDir, node: &NodeFile) -> Result<(), Failure> {
    let (state, members) = match stratavore_raft::read_applied_state(dir.path()) {
        Ok(applied) => applied,
        Err(error) => {
            tracing::warn!(%error, "the other members are unknown, so their quorum cannot be checked");
            return Ok(());
        }
    };
    let me = NodeId(node.node_id);
    let stored_credentials = dir.load_credentials(node)?;
    // The cluster's CA can be replaced, and a peer that was offline might know only an earlier CA. So this node presents a
    // certificate from every CA that the cluster has had.
    let reissued = state.cluster().map(|cluster| {
        let now_unix_seconds = id::now().0 / 1000;
        node_credentials(cluster, me, stored_credentials.key(), &[], now_unix_seconds)
    });
    let credentials = Arc::new(reissued.transpose().unwrap_or_default().unwrap_or(stored_credentials));
    let others = state.nodes().filter(|other| !other.removed && other.id != me);
    let queries = others.map(|other| {
        let credentials = credentials.clone();
        async move { Some((other.id, query_status(&credentials, other.id, &other.addresses.grpc).await?)) }
    });
    let answers = join_all(queries).await.into_iter().flatten().collect();
    let verdict = check_quorum(me, &members.voters().collect(), &answers);
    let rejoin_advice =
        format!("run `stratavore cluster remove {me}`, and let this node join again with an empty directory");
    let start_advice = format!("start this node with `stratavored run --data-dir {}`", dir.path().display());
    match verdict {
        QuorumCheck::Lost => Ok(()),
        QuorumCheck::Removed(nodes) => {
            Err(data_dir::node_was_removed_failure(me.0, &format!("{} say so", format_nodes(&nodes))))
        }
        QuorumCheck::QuorumExists(nodes) => Err(Failure::from_message(
            Code::Conflict,
            format!("the quorum is not lost: a working quorum is reported by {}", format_nodes(&nodes)),
            if stratavore_raft::is_half_recovered(dir.path()) {
                format!("an earlier recovery of this directory was interrupted: {rejoin_advice}")
            } else {
                format!("{start_advice}, and it will catch up by itself. If it cannot start, {rejoin_advice}")
            },
        )),
        QuorumCheck::QuorumPossible(nodes) => Err(Failure::from_message(
            Code::Conflict,
            format!("the quorum is not lost: this node would form one with {}", format_nodes(&nodes)),
            format!(
                "{start_advice}. If this directory is damaged, stop another node that is still running. Its data is \
                 complete, so recover that node instead"
            ),
        )),
    }
}

/// Asks one node for its status. Returns `None` if that node does not answer at `address`.
async fn query_status(credentials: &Credentials, node: NodeId, address: &str) -> Option<PeerStatus> {
    // The connection records in `removal` whether the peer says that this node's key was removed.
    let removal = RemovalDetector::new();
    let query = async {
        // A running node checks a peer's key against its *registry*, the list of the cluster's public keys. This node is not
        // running, so it has no registry.
        let channel = dial::open_channel_without_registry(credentials, node, address, &removal).await.ok()?;
        let status = ClusterServiceClient::new(channel).get_status(GetStatusRequest::default()).await;
        Some(status.map_or(PeerStatus::NoQuorum, |status| {
            if status.into_inner().quorum { PeerStatus::Quorum } else { PeerStatus::NoQuorum }
        }))
    };
    let status = match tokio::time::timeout(ANSWER_TIMEOUT, query).await {
        Ok(status) => status?,
        // A node that does not answer in time counts as not running.
        Err(_) => return None,
    };
    Some(if removal.is_reported() { PeerStatus::Removed } else { status })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Runs the check as node 2.
    fn check_with(voters: &[u64], answers: &[(u64, PeerStatus)]) -> QuorumCheck {
        check_quorum(
            NodeId(2),
            &node_ids(voters),
            &answers.iter().map(|(node, status)| (NodeId(*node), *status)).collect(),
        )
    }

    #[test]
    fn p1_a_node_is_allowed_to_continue_alone_only_if_no_quorum_is_possible() {
        use PeerStatus::{NoQuorum, Quorum, Removed};
        assert_eq!(check_with(&[1, 2, 3], &[]), QuorumCheck::Lost);
        assert_eq!(
            check_with(&[1, 2, 3], &[(1, Quorum), (3, NoQuorum)]),
            QuorumCheck::QuorumExists(node_ids(&[1]))
        );
        assert_eq!(check_with(&[1, 2, 3], &[(3, NoQuorum)]), QuorumCheck::QuorumPossible(node_ids(&[3])));
        assert_eq!(check_with(&[1, 2, 3, 4, 5], &[(3, NoQuorum)]), QuorumCheck::Lost);
        assert_eq!(check_with(&[1, 2, 3], &[(7, NoQuorum)]), QuorumCheck::Lost, "node 7 is not a voter");
        assert_eq!(
            check_with(&[1, 2, 3], &[(1, Removed), (3, Removed)]),
            QuorumCheck::Removed(node_ids(&[1, 3]))
        );
        assert_eq!(
            check_with(&[1, 2, 3], &[(1, Removed)]),
            QuorumCheck::Lost,
            "node 1 is not believed: it might itself have been forced to continue alone"
        );
        assert_eq!(check_with(&[2], &[]), QuorumCheck::Lost);
    }
}
