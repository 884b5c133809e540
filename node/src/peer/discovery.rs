//! Finds nodes whose address changed before they could announce it (rule P21 in docs/protocol.md). If nodes
//! swap addresses, or all get new ones, none reaches a peer at its recorded address. So while a node is
//! unreachable, this node probes the other addresses that it knows, and identifies whoever answers by
//! certificate. Only Raft connections use an address found this way; the moved node then announces its new
//! addresses itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::peer::dial::Dialer;

/// The pause between two rounds of probes, about as long as an election. A round costs nothing while all
/// nodes are reachable.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Peer discovery of one node.
pub(crate) struct Discovery {
    pub(crate) me: NodeId,
    pub(crate) raft: Handle,
    /// Opens this node's connections to other nodes, and knows which nodes it has failed to reach.
    pub(crate) dialer: Dialer,
    /// Where this node's raft port is now, `HOST:PORT`.
    pub(crate) own_address: String,
    /// Further Raft addresses to probe, given by an operator.
    pub(crate) extra_addresses: Vec<String>,
}

impl Discovery {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(PROBE_INTERVAL) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.probe() => {}
            }
        }
    }

    async fn probe(&self) {
        let registered = self.raft.read(registered);
        let unreached = self.dialer.unreached();
        let mut missing: BTreeSet<NodeId> =
            registered.iter().map(|(node, _)| *node).filter(|node| unreached.contains(node)).collect();
        let candidate_addresses = candidate_addresses((self.me, &self.own_address), &registered, &missing);
        for candidate in candidate_addresses.into_iter().chain(self.extra_addresses.clone()) {
            if missing.is_empty() {
                return;
            }
            if let Some(node) =
                self.dialer.identify_node_at(&candidate).await.filter(|node| missing.remove(node))
            {
                tracing::info!(%node, address = candidate, "node found away from its registered address");
                self.dialer.set_found(node, candidate);
            }
        }
    }
}

/// Each node of the cluster with its recorded Raft address.
fn registered(state: &State) -> Vec<(NodeId, String)> {
    let present = state.nodes().filter(|node| !node.removed);
    present.map(|node| (node.id, node.addresses.raft.clone())).collect()
}

/// The addresses where a missing node may be: that of another missing node, or the one that this node has
/// left. The addresses of reachable nodes are in use, so they are skipped.
fn candidate_addresses(
    (me, own_address): (NodeId, &str),
    registered: &[(NodeId, String)],
    missing: &BTreeSet<NodeId>,
) -> Vec<String> {
    // If only one node is missing, its recorded address is not worth probing: Raft already dials that one.
    let several_missing = missing.len() > 1;
    let may_have_moved = |node: NodeId| node == me || (several_missing && missing.contains(&node));
    let vacant = registered.iter().filter(|(node, address)| address != own_address && may_have_moved(*node));
    vacant.map(|(_, address)| address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses that node 1, now at `own`, probes when the nodes of `missing` are unreachable.
    fn probed_addresses(own: &str, missing: &[u64]) -> Vec<String> {
        let registered = [1, 2, 3].map(|id| (NodeId(id), format!("at-{id}")));
        candidate_addresses((NodeId(1), own), &registered, &missing.iter().copied().map(NodeId).collect())
    }

    #[test]
    fn p21_only_addresses_that_a_node_may_have_left_are_probed() {
        assert!(probed_addresses("at-1", &[2]).is_empty());
        assert_eq!(probed_addresses("at-2", &[2]), ["at-1"]);
        assert_eq!(probed_addresses("at-1", &[2, 3]), ["at-2", "at-3"]);
        assert_eq!(probed_addresses("at-2", &[2, 3]), ["at-1", "at-3"]);
    }
}
