//! Before one member of a lost quorum continues alone, it asks the others whether the quorum is really lost: a node that is only cut
//! off, or whose own directory is the problem, must not create a second cluster beside the one that serves (P1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_certs::Credentials;
use stratavore_model::NodeId;
use stratavore_proto::v1::GetStatusRequest;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::convert::id;
use crate::identity::removal::{Removal, names, no_quorum_is_left};
use crate::link::certificate::of_node;
use crate::peer::dial;
use crate::program::data_dir::{self, DataDir, NodeFile};
use crate::program::exit::{Code, Failure};

/// A node without a leader answers only after its own wait for one has timed out.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// Another node's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerStatus {
    /// It serves, with a quorum.
    Quorum,
    /// It lives.
    Nothing,
    /// This node is out.
    Removed,
}

/// The result of all answers together.
#[derive(Debug, Clone, PartialEq, Eq)]
enum QuorumCheck {
    /// As far as anybody can tell from here.
    Lost,
    Serving(BTreeSet<NodeId>),
    /// Enough nodes are running for a quorum, counting this one.
    Living(BTreeSet<NodeId>),
    Removed(BTreeSet<NodeId>),
}

fn judge(me: NodeId, voters: &BTreeSet<NodeId>, said: &BTreeMap<NodeId, PeerStatus>) -> QuorumCheck {
    let who = |wanted: PeerStatus| -> BTreeSet<NodeId> {
        said.iter().filter(|(_, said)| **said == wanted).map(|(node, _)| *node).collect()
    };
    let serving = who(PeerStatus::Quorum);
    if !serving.is_empty() {
        return QuorumCheck::Serving(serving);
    }
    let removed = who(PeerStatus::Removed);
    if !removed.is_empty() && no_quorum_is_left(voters, &removed) {
        return QuorumCheck::Removed(removed);
    }
    let living: BTreeSet<NodeId> = who(PeerStatus::Nothing).intersection(voters).copied().collect();
    let enough = living.len() + usize::from(voters.contains(&me)) > voters.len() / 2;
    if enough && !living.is_empty() { QuorumCheck::Living(living) } else { QuorumCheck::Lost }
}

/// Asks every other node that this one knows.
///
/// # Errors
/// The quorum is not lost, or this node was removed; with what to do instead.
pub(crate) async fn refuse_while_they_serve(dir: &DataDir, node: &NodeFile) -> Result<(), Failure> {
    let (state, members) = match stratavore_raft::known(dir.path()) {
        Ok(known) => known,
        Err(error) => {
            tracing::warn!(%error, "the other members are unknown, so their quorum cannot be checked");
            return Ok(());
        }
    };
    let me = NodeId(node.node_id);
    let own = dir.credentials(node)?;
    // A node that was away may not know the CA that issued the stored certificate.
    let known = state.cluster().map(|cluster| of_node(cluster, me, own.key(), &[], id::now().0 / 1000));
    let own = Arc::new(known.transpose().unwrap_or_default().unwrap_or(own));
    let others = state.nodes().filter(|other| !other.removed && other.id != me);
    let asked = others.map(|other| {
        let own = own.clone();
        async move { Some((other.id, ask(&own, other.id, &other.addresses.grpc).await?)) }
    });
    let said = join_all(asked).await.into_iter().flatten().collect();
    let verdict = judge(me, &members.voters().collect(), &said);
    let again = format!("run `stratavore cluster remove {me}` and let it join again with an empty directory");
    let run = format!("start this node with `stratavored run --data-dir {}`", dir.path().display());
    match verdict {
        QuorumCheck::Lost => Ok(()),
        QuorumCheck::Removed(by) => Err(data_dir::removed(me.0, &format!("{} say so", names(&by)))),
        QuorumCheck::Serving(by) => Err(Failure::saying(
            Code::Conflict,
            format!("the quorum is not lost: it is reported by {}", names(&by)),
            if stratavore_raft::is_half_recovered(dir.path()) {
                format!("this directory is half recovered: {again}")
            } else {
                format!("{run}: it catches up by itself. If it cannot start, {again}")
            },
        )),
        QuorumCheck::Living(by) => Err(Failure::saying(
            Code::Conflict,
            format!("the quorum is not lost: this node would form one with {}", names(&by)),
            format!(
                "{run}. If its directory is damaged, the other's data is complete: stop that one and recover it instead"
            ),
        )),
    }
}

/// None when nothing answers there, or a different node does.
async fn ask(own: &Credentials, node: NodeId, address: &str) -> Option<PeerStatus> {
    let removal = Removal::new();
    let asking = async {
        let channel = dial::channel(own, node, address, &removal).await.ok()?;
        let status = ClusterServiceClient::new(channel).get_status(GetStatusRequest::default()).await;
        Some(status.map_or(PeerStatus::Nothing, |status| {
            if status.into_inner().quorum { PeerStatus::Quorum } else { PeerStatus::Nothing }
        }))
    };
    let said = match tokio::time::timeout(ANSWER_WITHIN, asking).await {
        Ok(said) => said?,
        // No connection at all, or a node that is busy looking for a leader: neither serves.
        Err(_) => return None,
    };
    Some(if removal.is_told() { PeerStatus::Removed } else { said })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn judged(voters: &[u64], said: &[(u64, PeerStatus)]) -> QuorumCheck {
        judge(NodeId(2), &set(voters), &said.iter().map(|(node, said)| (NodeId(*node), *said)).collect())
    }

    #[test]
    fn p1_nobody_goes_on_alone_while_a_quorum_is_to_be_had() {
        use PeerStatus::{Nothing, Quorum, Removed};
        assert_eq!(judged(&[1, 2, 3], &[]), QuorumCheck::Lost);
        assert_eq!(judged(&[1, 2, 3], &[(1, Quorum), (3, Nothing)]), QuorumCheck::Serving(set(&[1])));
        assert_eq!(judged(&[1, 2, 3], &[(3, Nothing)]), QuorumCheck::Living(set(&[3])));
        assert_eq!(judged(&[1, 2, 3, 4, 5], &[(3, Nothing)]), QuorumCheck::Lost);
        assert_eq!(judged(&[1, 2, 3], &[(7, Nothing)]), QuorumCheck::Lost, "it has no vote");
        assert_eq!(judged(&[1, 2, 3], &[(1, Removed), (3, Removed)]), QuorumCheck::Removed(set(&[1, 3])));
        assert_eq!(judged(&[1, 2, 3], &[(1, Removed)]), QuorumCheck::Lost, "it went on alone itself");
        assert_eq!(judged(&[2], &[]), QuorumCheck::Lost);
    }
}
