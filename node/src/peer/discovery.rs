//! P21: finds nodes that moved before they could tell. Several that change places, or that all get new addresses, reach
//! nobody where the cluster says. So while one is not reached, this node asks at the other addresses it knows who is there,
//! and believes the certificate. Only raft is dialled there: the first thing a node says is its new address.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use stratavore_model::{NodeId, State};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::peer::dial::Dialer;

/// Between two rounds, which cost nothing while nobody has moved: as long as an election takes.
const PAUSE: Duration = Duration::from_secs(1);

/// The search of one node.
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

/// Where one of the missing nodes may be: at the place of another one, or at the one that this node has left. At the place
/// of a node that is reached there is nobody else.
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

    /// Where node 1 looks that is at `own` now, when those of `missing` are not reached.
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
