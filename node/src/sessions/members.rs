//! Implements the `Cluster` trait, through which this node's session store learns which nodes exist and calls the stores of the
//! other nodes.

use bytes::Bytes;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};
use stratavore_model::{NodeId, State};
use stratavore_proto::v1::StoreMessage;
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_raft::Handle;
use stratavore_store::Cluster;

use crate::gate::Gate;
use crate::peer::channels::Channels;

/// The size limit of a message between the stores of two nodes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The cluster as the store of one node sees it.
pub(super) struct ClusterView {
    /// This node.
    pub(super) node: NodeId,
    pub(super) raft: Handle,
    /// The gRPC connections to the other nodes.
    pub(super) channels: Channels,
    pub(super) gate: Gate,
}

impl Cluster for ClusterView {
    fn own_node_id(&self) -> u64 {
        self.node.0
    }

    /// Normally one set of voters, and two during a membership change.
    fn voters(&self) -> Vec<Vec<u64>> {
        self.raft.voter_sets()
    }

    fn is_leader(&self) -> bool {
        self.raft.leadership().borrow().is_leader
    }

    /// Whether the session store has never been used in this cluster.
    fn is_unused(&self) -> bool {
        !self.raft.read(super::was_store_used)
    }

    fn archive_keys(&self) -> Vec<[u8; 32]> {
        self.raft.read(archive_keys)
    }

    fn may_write_archive(&self) -> bool {
        self.gate.permit().is_ok()
    }

    fn call(&self, node: u64, data: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let channel = self.channels.channel(NodeId(node));
        Box::pin(async move {
            let mut client = PeerServiceClient::new(channel.map_err(|error| error.to_string())?);
            let answer =
                client.store(StoreMessage { data }).await.map_err(|status| status.message().to_owned())?;
            Ok(answer.into_inner().data)
        })
    }
}

/// The keys that encrypt the archive. At present there is one key, derived from the private key of the cluster's first
/// certificate authority (CA). Every backup contains that private key, so a restored cluster can read the archive.
pub(crate) fn archive_keys(state: &State) -> Vec<[u8; 32]> {
    let derive_key = |secret: &[u8]| {
        Sha256::new_with_prefix("stratavore archive 1").chain_update(secret).finalize().into()
    };
    // `first_ca` returns the certificate and the key.
    state.cluster().map(|cluster| derive_key(cluster.first_ca().1.reveal())).into_iter().collect()
}
