//! Finds nodes that have moved to a new address and have not been able to announce it (rule P21 in docs/internals/protocol.md).
//!
//! Each node's address is registered in the replicated state. If nodes swap addresses, or all get new addresses, they cannot
//! reach each other at the registered addresses, and so cannot commit the new addresses either. Therefore, while a peer is
//! unreachable, this node probes the other addresses that it knows. If a node answers, its certificate shows which node it is. An
//! address found this way is used only for Raft connections. Once Raft works again, the moved node registers its new addresses
//! itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::peer::dial::Dialer;

/// The pause between two rounds of probes. A round sends nothing while all nodes are reachable. The pause is about as long as a
/// Raft election.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The task that searches for moved nodes.
pub(crate) struct Discovery {
    pub(crate) me: NodeId,
    pub(crate) raft: Handle,
    /// Opens this node's connections to other nodes, and knows which nodes it has failed to reach.
    pub(crate) dialer: Dialer,
    /// This node's current Raft address, as `HOST:PORT`.
    pub(crate) own_address: String,
    /// Further Raft addresses to probe, given by an operator.
    pub(crate) extra_addresses: Vec<String>,
}

impl Discovery {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        // A node that starts late might have an address which another node has given up by then.
        let mut ever_registered = BTreeSet::new();
        loop {
            ever_registered
                .extend(self.raft.read(registered_addresses).into_iter().map(|(_, address)| address));
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(PROBE_INTERVAL) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.probe(&ever_registered) => {}
            }
        }
    }

    async fn probe(&self, ever_registered: &BTreeSet<String>) {
        let registered = self.raft.read(registered_addresses);
        let failed_dials = self.dialer.unreached_nodes();
        let mut unreachable: BTreeSet<NodeId> =
            registered.iter().map(|(node, _)| *node).filter(|node| failed_dials.contains(node)).collect();
        let candidates = candidate_addresses((self.me, &self.own_address), &registered, &unreachable);
        let is_given_up = |former: &&String| registered.iter().all(|(_, address)| address != *former);
        let given_up: Vec<_> = ever_registered.iter().filter(is_given_up).cloned().collect();
        for candidate in [candidates, self.extra_addresses.clone(), given_up].concat() {
            if unreachable.is_empty() {
                return;
            }
            if let Some(node) =
                self.dialer.identify_node_at(&candidate).await.filter(|node| unreachable.remove(node))
            {
                if !registered.contains(&(node, candidate.clone())) {
                    tracing::info!(%node, address = candidate, "found a node at an address other than its registered address");
                }
                self.dialer.set_last_seen_address(node, candidate);
            }
        }
    }
}

/// Each node of the cluster with its registered Raft address.
fn registered_addresses(state: &State) -> Vec<(NodeId, String)> {
    let members = state.nodes().filter(|node| !node.removed);
    members.map(|node| (node.id, node.addresses.raft.clone())).collect()
}

/// The addresses at which an unreachable node might be now: the registered address of another unreachable node, or this node's
/// registered address if this node has moved. The addresses of reachable nodes are in use, so they are skipped. `me` is this
/// node, and `own_address` is where it is now.
fn candidate_addresses(
    (me, own_address): (NodeId, &str),
    registered: &[(NodeId, String)],
    unreachable: &BTreeSet<NodeId>,
) -> Vec<String> {
    // If only one node is unreachable, its registered address is not worth probing, because Raft keeps dialling that address
    // anyway.
    let are_several_unreachable = unreachable.len() > 1;
    let might_have_moved =
        |node: NodeId| node == me || (are_several_unreachable && unreachable.contains(&node));
    let candidates =
        registered.iter().filter(|(node, address)| address != own_address && might_have_moved(*node));
    candidates.map(|(_, address)| address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses that node 1, now at `own_address`, probes when the given nodes are unreachable. Node N is registered at
    /// `at-N`.
    fn probed_addresses(own_address: &str, unreachable: &[u64]) -> Vec<String> {
        let registered = [1, 2, 3].map(|id| (NodeId(id), format!("at-{id}")));
        candidate_addresses(
            (NodeId(1), own_address),
            &registered,
            &unreachable.iter().copied().map(NodeId).collect(),
        )
    }

    #[test]
    fn p21_only_addresses_that_a_node_might_have_left_are_probed() {
        assert!(probed_addresses("at-1", &[2]).is_empty());
        assert_eq!(probed_addresses("at-2", &[2]), ["at-1"]);
        assert_eq!(probed_addresses("at-1", &[2, 3]), ["at-2", "at-3"]);
        assert_eq!(probed_addresses("at-2", &[2, 3]), ["at-1", "at-3"]);
    }
}
