//! Sends trust bundles to agents, which accept only the nodes of their last bundle (P18). Whenever a node joins, moves or leaves, this
//! node's agents are told, as long as its applied state is known to be fresh (P17).

use std::convert::Infallible;

use stratavore_model::{NodeAddresses, NodeId, State};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::changes;
use crate::hosts::welcome;
use crate::link::hub::Hub;

/// A bundle's content: the nodes' addresses, and every key, including those that backups hold.
type Bundle = (Vec<(NodeId, NodeAddresses)>, Vec<v1::TrustedNode>);

fn bundle(state: &State) -> Bundle {
    let present = state.nodes().filter(|node| !node.removed);
    (present.map(|node| (node.id, node.addresses.clone())).collect(), welcome::trusted(state))
}

/// Watches the nodes.
pub(crate) struct TrustUpdates {
    pub(crate) raft: Handle,
    pub(crate) hub: Hub,
}

impl TrustUpdates {
    /// Runs until cancelled. A link that begins meanwhile gets the bundle in its welcome, and every later one.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied = self.raft.applied();
        let mut told = self.raft.read(bundle);
        while changes::next(&mut applied, &stop).await {
            let now = self.raft.read(bundle);
            if now != told && self.raft.is_fresh() {
                self.tell();
                told = now;
            }
        }
        Ok(())
    }

    fn tell(&self) {
        let trusted = self.raft.read(welcome::trusted);
        for link in self.hub.all() {
            let nodes = self.raft.read(|state| welcome::gateways(state, link.host()));
            let update = v1::TrustUpdate { trusted: trusted.clone(), nodes };
            link.send(node_message::Message::Trust(update));
        }
    }
}
