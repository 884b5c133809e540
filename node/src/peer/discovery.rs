//! P21: finds nodes that moved before they could announce it. Nodes that swap addresses, or that all get new ones, reach no peer at the
//! addresses that the cluster has. So while a node is unreachable, this node probes the other addresses it knows, and trusts the
//! certificate to say who is there. Only raft is dialled there: the first thing a node sends is its new address.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::peer::dial::Dialer;

/// Pause between two rounds, which cost nothing while no node has moved: as long as an election takes.
const PAUSE: Duration = Duration::from_secs(1);

/// Peer discovery of one node.
pub(crate) struct Discovery {
    pub(crate) me: NodeId,
    pub(crate) raft: Handle,
    pub(crate) dialer: Dialer,
    /// Where this node's raft port is now, `HOST:PORT`.
    pub(crate) own: String,
    /// Raft ports that an operator named.
    pub(crate) named: Vec<String>,
}

impl Discovery {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(PAUSE) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.look() => {}
            }
        }
    }

    async fn look(&self) {
        let registered = self.raft.read(registered);
        let unreached = self.dialer.unreached();
        let mut missing: BTreeSet<NodeId> =
            registered.iter().map(|(node, _)| *node).filter(|node| unreached.contains(node)).collect();
        let places = places((self.me, &self.own), &registered, &missing);
        for place in places.into_iter().chain(self.named.clone()) {
            if missing.is_empty() {
                return;
            }
            if let Some(node) = self.dialer.who_is_at(&place).await.filter(|node| missing.remove(node)) {
                tracing::info!(%node, address = place, "node found at another address than its own");
                self.dialer.set_found(node, place);
            }
        }
    }
}

fn registered(state: &State) -> Vec<(NodeId, String)> {
    let present = state.nodes().filter(|node| !node.removed);
    present.map(|node| (node.id, node.addresses.raft.clone())).collect()
}

/// Where a missing node may be: at another missing node's address, or at the one that this node has left. The address of a reachable
/// node can have no other node.
fn places(
    (me, own): (NodeId, &str),
    registered: &[(NodeId, String)],
    missing: &BTreeSet<NodeId>,
) -> Vec<String> {
    let others = missing.len() > 1;
    let left = |node: NodeId| node == me || (others && missing.contains(&node));
    let vacant = registered.iter().filter(|(node, at)| at != own && left(*node));
    vacant.map(|(_, at)| at.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses that node 1, now at `own`, probes when the nodes of `missing` are unreachable.
    fn looks_at(own: &str, missing: &[u64]) -> Vec<String> {
        let registered = [1, 2, 3].map(|id| (NodeId(id), format!("at-{id}")));
        places((NodeId(1), own), &registered, &missing.iter().copied().map(NodeId).collect())
    }

    #[test]
    fn p21_a_dead_node_is_looked_for_nowhere_and_moved_ones_at_each_others_places() {
        assert!(looks_at("at-1", &[2]).is_empty());
        assert_eq!(looks_at("at-2", &[2]), ["at-1"]);
        assert_eq!(looks_at("at-1", &[2, 3]), ["at-2", "at-3"]);
        assert_eq!(looks_at("at-2", &[2, 3]), ["at-1", "at-3"]);
    }
}
