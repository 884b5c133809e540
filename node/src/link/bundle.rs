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
use tokio::sync::watch;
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
        let try_send = || {
            let is_fresh = self.raft.is_fresh();
            if is_fresh {
                self.send_to_agents();
            }
            is_fresh
        };
        send_changes(self.raft.applied(), &stop, || self.raft.read(bundle), try_send).await;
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

/// Calls `try_send` whenever an applied entry has changed the result of `read`, and repeats the call until it
/// returns true.
async fn send_changes<T: PartialEq>(
    mut applied: watch::Receiver<u64>,
    stop: &CancellationToken,
    read: impl Fn() -> T,
    mut try_send: impl FnMut() -> bool,
) {
    let mut last_sent = read();
    while changes::next(&mut applied, stop).await {
        let current = read();
        if current == last_sent || try_send() {
            last_sent = current;
        } else {
            // Contact with the leader can return without a new entry, so the retry must not wait for one.
            applied.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_withheld_bundle_is_sent_without_another_applied_entry() {
        let (index, applied) = watch::channel(0_u64);
        let stop = CancellationToken::new();
        // The first read returns 0 and applies the only entry. Later reads return 1.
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
        let sending = send_changes(applied, &stop, read, try_send);
        tokio::time::timeout(Duration::from_secs(60), sending).await.unwrap();
        assert_eq!(attempts, 2);
    }
}
