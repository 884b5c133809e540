//! Sends trust bundles to the agents that are connected to this node. A trust bundle lists the addresses and
//! keys of the cluster's nodes, and an agent accepts only the nodes in its latest bundle (rule P18 in
//! docs/protocol.md).
//!
//! This node sends a new bundle whenever a node joins, moves or leaves. It holds the bundle back while it is
//! out of contact with the leader, because its own state may then be outdated (rule P17).

use std::convert::Infallible;

use stratavore_model::{NodeAddresses, NodeId, State};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::changes;
use crate::hosts::welcome;
use crate::link::hub::Hub;

/// The addresses of the nodes and all registered node keys, including the keys stored in backups for use
/// after a restore.
type Bundle = (Vec<(NodeId, NodeAddresses)>, Vec<v1::TrustedNode>);

fn bundle(state: &State) -> Bundle {
    let present = state.nodes().filter(|node| !node.removed);
    (present.map(|node| (node.id, node.addresses.clone())).collect(), welcome::trusted(state))
}

/// The task that sends a new bundle when the set of nodes changes.
pub(crate) struct TrustUpdates {
    pub(crate) raft: Handle,
    pub(crate) hub: Hub,
}

impl TrustUpdates {
    /// Runs until cancelled. An agent that connects later gets the current bundle in its `Welcome` message.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied = self.raft.applied();
        let mut last_sent = self.raft.read(bundle);
        while changes::next(&mut applied, &stop).await {
            let current = self.raft.read(bundle);
            if current != last_sent && self.raft.is_fresh() {
                self.send_to_agents();
                last_sent = current;
            }
        }
        Ok(())
    }

    fn send_to_agents(&self) {
        let trusted = self.raft.read(welcome::trusted);
        for link in self.hub.all() {
            let nodes = self.raft.read(|state| welcome::gateways(state, link.host()));
            let update = v1::TrustUpdate { trusted: trusted.clone(), nodes };
            link.send(node_message::Message::Trust(update));
        }
    }
}
