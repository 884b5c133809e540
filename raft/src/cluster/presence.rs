//! Finds out which voters are running, and which of them are *leaving*, that is, shutting down. A node uses this to learn whether
//! the cluster will keep its quorum when nodes are stopped on purpose (rule P13 in docs/internals/protocol.md).

use std::time::Duration;

use futures::future::join_all;
use stratavore_model::NodeId;
use stratavore_proto::raft as pb;

use crate::client::handle::Handle;

/// How long to wait for a node to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Counts of the voters, as this node sees them now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Presence {
    pub voters: usize,
    /// Voters that respond.
    pub present: usize,
    /// Voters that respond and are not leaving.
    pub staying: usize,
}

impl Presence {
    /// Whether enough voters respond for an entry to be committed now.
    #[must_use]
    pub const fn has_quorum(&self) -> bool {
        self.present > self.voters / 2
    }

    /// Whether a quorum remains once the leaving voters have stopped.
    #[must_use]
    pub const fn has_quorum_after_shutdowns(&self) -> bool {
        self.staying > self.voters / 2
    }
}

impl Handle {
    /// Marks this node as leaving. Call this before [`Self::presence`]. If several nodes stop concurrently, the last one to call
    /// `presence` is then sure to see that all the others are leaving.
    pub fn set_shutting_down(&self) {
        self.core().set_shutting_down();
    }

    /// Asks every other voter for its status, and counts the voters, including this node. A voter that does not answer within a
    /// second is not counted as present.
    pub async fn presence(&self) -> Presence {
        let (me, membership) = (self.core().id(), self.membership());
        let voters: Vec<NodeId> = membership.voters().collect();
        let others = voters.iter().copied().filter(|voter| *voter != me);
        let answers = join_all(others.map(|voter| self.peer_status(voter))).await;
        let mut presence = Presence { voters: voters.len(), present: 0, staying: 0 };
        if voters.contains(&me) {
            presence.add_present(self.core().is_shutting_down());
        }
        for status in answers.into_iter().flatten() {
            presence.add_present(status.leaving);
        }
        presence
    }

    /// Whether the program of another node knows the command `Migrate`, or `None` if the node does not answer within a second.
    pub async fn can_migrate(&self, node: NodeId) -> Option<bool> {
        self.peer_status(node).await.ok().map(|status| status.can_migrate)
    }

    /// Whether a node answers within a second.
    pub async fn answers(&self, node: NodeId) -> bool {
        self.peer_status(node).await.is_ok()
    }

    /// Asks a node for its status: whether it is willing to become the leader, and whether it is leaving. The protocol's name for
    /// this status is "standing".
    pub(crate) async fn peer_status(&self, node: NodeId) -> Result<pb::StandingResponse, String> {
        let member = self.member(node).ok_or_else(|| format!("node {node} is not known"))?;
        // The forwarder normally passes requests on to the leader. Here it only supplies the connection to the other node.
        let mut client = self.shared.forwarder.network().client(node.0, &member.raft_address);
        let call = client.standing(pb::StandingRequest {});
        match tokio::time::timeout(STATUS_TIMEOUT, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(format!("node {node} does not answer: {}", status.message())),
            Err(_) => Err(format!("node {node} does not answer")),
        }
    }
}

impl Presence {
    const fn add_present(&mut self, leaving: bool) {
        self.present += 1;
        if !leaving {
            self.staying += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::three_nodes::cluster;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p13_the_last_node_to_stop_sees_that_the_others_are_stopping() {
        let mut nodes = cluster().await;
        let before_stops = nodes[&1].handle().presence().await;
        assert_eq!(before_stops, Presence { voters: 3, present: 3, staying: 3 });
        nodes[&1].handle().set_shutting_down();
        let one_leaving = nodes[&1].handle().presence().await;
        assert!(one_leaving.has_quorum_after_shutdowns(), "{one_leaving:?}");
        nodes[&2].handle().set_shutting_down();
        for id in 1..=3 {
            let seen = nodes[&id].handle().presence().await;
            assert_eq!(seen, Presence { voters: 3, present: 3, staying: 1 });
            assert!(seen.has_quorum() && !seen.has_quorum_after_shutdowns());
        }
        let error = nodes[&1].handle().transfer_leadership(Some(NodeId(2))).await.unwrap_err();
        assert!(
            error.to_string().contains("node 2 is stopping"),
            "a transfer of leadership to a leaving node must be refused: {error}"
        );
        nodes.get_mut(&1).unwrap().stop().await;
        nodes.get_mut(&3).unwrap().stop().await;
        let alone = nodes[&2].handle().presence().await;
        assert_eq!(alone, Presence { voters: 3, present: 1, staying: 0 });
        assert!(!alone.has_quorum());
    }
}
