//! Sends trust bundles to the host agents that are connected to this node. A trust bundle lists the addresses and public keys of
//! the cluster's nodes, and is sent as a `TrustUpdate` message. A host agent accepts only the nodes in its latest bundle (rule
//! P18 in docs/internals/protocol.md).
//!
//! This node sends a new bundle whenever a node joins, changes its address or leaves. While this node is out of contact with the
//! leader, it withholds the bundle, because its copy of the cluster's state might be outdated (rule P17).

use std::convert::Infallible;

use stratavore_model::{NodeAddresses, NodeId, State};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::changes;
use crate::hosts::welcome;
use crate::hub::Hub;

/// The contents of a bundle: the addresses of the nodes, and all public keys that are registered for nodes. Some keys belong to
/// no node yet. Each backup of the cluster reserves one key. If that backup is restored, the first node of the restored cluster
/// gets the key.
type Bundle = (Vec<(NodeId, NodeAddresses)>, Vec<v1::TrustedNode>);

fn current_bundle(state: &State) -> Bundle {
    let members = state.nodes().filter(|node| !node.removed);
    (members.map(|node| (node.id, node.addresses.clone())).collect(), welcome::trusted_node_keys(state))
}

/// The task that sends a new bundle when the set of nodes changes.
pub(crate) struct TrustUpdates {
    pub(crate) raft: Handle,
    /// The connections to the agents.
    pub(crate) hub: Hub,
}

impl TrustUpdates {
    /// Runs until cancelled. An agent that connects later gets the current bundle in its `Welcome` message.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let try_send = || {
            // Whether this node has recently confirmed that its state is up to date.
            let is_fresh = self.raft.is_fresh();
            if is_fresh {
                self.send_to_agents();
            }
            is_fresh
        };
        send_changes(
            self.raft.subscribe_to_applied_index(),
            &stop,
            || self.raft.read(current_bundle),
            try_send,
        )
        .await;
        Ok(())
    }

    fn send_to_agents(&self) {
        let trusted = self.raft.read(welcome::trusted_node_keys);
        for link in self.hub.all() {
            // Each host gets the addresses in the order in which it should try to connect to them.
            let nodes = self.raft.read(|state| welcome::nodes_by_preference(state, link.host()));
            let update = v1::TrustUpdate { trusted: trusted.clone(), nodes };
            link.send(node_message::Message::Trust(update));
        }
    }
}

/// Calls `try_send` whenever applying a Raft log entry has changed the result of `read`, and repeats the call until it returns
/// true.
async fn send_changes<T: PartialEq>(
    mut applied_index: watch::Receiver<u64>,
    stop: &CancellationToken,
    read: impl Fn() -> T,
    mut try_send: impl FnMut() -> bool,
) {
    let mut last_sent = read();
    while changes::wait_for_change(&mut applied_index, stop).await {
        let current = read();
        if current == last_sent || try_send() {
            last_sent = current;
        } else {
            // The bundle was withheld because this node is out of contact with the leader. Contact can return without a new log
            // entry, so make the next wait end even if no entry is applied.
            applied_index.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_withheld_bundle_is_sent_without_another_applied_entry() {
        let (index, index_receiver) = watch::channel(0_u64);
        let stop = CancellationToken::new();
        // The first call of `read` returns 0, and also simulates applying the test's only log entry. Later calls return 1.
        let read = || {
            let current = *index.borrow();
            if current == 0 {
                index.send_replace(1);
            }
            current
        };
        let mut attempts = 0;
        let try_send = || {
            attempts += 1;
            if attempts == 2 {
                stop.cancel();
            }
            attempts == 2
        };
        let sending = send_changes(index_receiver, &stop, read, try_send);
        tokio::time::timeout(Duration::from_secs(60), sending).await.unwrap();
        assert_eq!(attempts, 2);
    }
}
