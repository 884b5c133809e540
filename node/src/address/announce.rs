//! Announces this node's current addresses and version to the cluster if they differ from those in the replicated state (rules
//! P21, P22 in docs/internals/protocol.md). The node normally proposes the change itself. But the leader might know only the node's old
//! address, and so fail to reach it. A node that hears from no leader therefore asks the other nodes to propose the change.
//!
//! Those nodes reply with the *node keys* that they know: the public keys by which nodes identify themselves in TLS. A node that
//! was away for a long time thereby learns of nodes that joined meanwhile, and can accept one of them as leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_model::command::SetNodeAddress;
use stratavore_model::state::query;
use stratavore_model::{
    Actor, Command, Entry, KeyRecord, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Rejected, State,
};
use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert::id;
use crate::identity::admission::Registry;
use crate::peer::channels::Channels;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long to wait for contact with the leader before asking the other nodes for help.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two requests for the node keys, while this node has no contact with a leader.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// How long to wait for another node to propose the announcement and answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the announcement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AnnounceError {
    #[error("the cluster refused this node's addresses: {0}")]
    Refused(#[from] Rejected),
}

/// The task that announces this node.
pub(crate) struct Announcer {
    pub(crate) node: NodeId,
    pub(crate) addresses: NodeAddresses,
    pub(crate) raft: Handle,
    /// The gRPC connections to the other nodes.
    pub(crate) channels: Channels,
    /// Decides which keys this node accepts in a TLS handshake.
    pub(crate) registry: Arc<Registry>,
}

impl Announcer {
    /// Waits until this node appears in its own copy of the replicated state. Then announces the node, and retries until the
    /// announcement is committed. After that it keeps the known node keys current until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), AnnounceError> {
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            result = self.announce() => {
                result.inspect_err(|error| tracing::error!(%error, "cannot announce this node's addresses"))?;
                tokio::select! {
                    () = stop.cancelled() => Ok(()),
                    () = self.refresh_node_keys() => Ok(()),
                }
            }
        }
    }

    /// Asks the other nodes for the node keys that they know, whenever this node has no contact with a leader.
    /// This node refuses a leader whose key it does not know, so without the new keys it might never catch up.
    async fn refresh_node_keys(&self) {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let has_leader_contact = self.raft.is_fresh();
            if !has_leader_contact {
                // The replies to an announcement carry the keys.
                self.announce_through_peers().await;
            }
        }
    }

    async fn announce(&self) -> Result<(), AnnounceError> {
        let mut applied_index = self.raft.subscribe_to_applied_index();
        while !self.raft.read(|state| state.node(self.node).is_some()) {
            if applied_index.changed().await.is_err() {
                return Ok(());
            }
        }
        // The local copy of the state might be stale. `linearize` waits until the copy has caught up with the leader. Only then
        // is the announcement compared with the copy.
        loop {
            match tokio::time::timeout(LEADER_TIMEOUT, self.raft.linearize()).await {
                Ok(Ok(_)) if is_recorded(&self.raft, &self.announcement()) => return Ok(()),
                Ok(Ok(_)) => match self.raft.propose(build_log_entry(self.announcement())).await {
                    Ok(applied) => return Ok(applied.reply.into_result().map(drop)?),
                    Err(error) => tracing::info!(%error, "this node's addresses were not committed yet"),
                },
                Ok(Err(_)) | Err(_) => self.announce_through_peers().await,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn announcement(&self) -> SetNodeAddress {
        SetNodeAddress {
            node: self.node,
            addresses: self.addresses.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // The newest cluster version that this program supports.
            max_version: NEWEST_CLUSTER_VERSION,
        }
    }

    /// Asks every other node to propose the announcement, and stores the node keys that they return.
    async fn announce_through_peers(&self) {
        let others: Vec<NodeId> = self.raft.read(|state| {
            let others = state.nodes().filter(|node| !node.removed && node.id != self.node);
            others.map(|node| node.id).collect()
        });
        let SetNodeAddress {
            node,
            addresses: NodeAddresses { grpc, quic, raft, join },
            version,
            max_version,
        } = self.announcement();
        let node = Some(v1::NodeAddress { id: node.0, grpc, quic, raft, join });
        let request = v1::AnnounceRequest { node, version, max_version };
        join_all(others.into_iter().map(async |other| {
            let Ok(channel) = self.channels.channel(other) else { return };
            let mut client = PeerServiceClient::new(channel);
            match tokio::time::timeout(PEER_TIMEOUT, client.announce(request.clone())).await {
                Ok(Ok(answer)) => self.registry.add_reported_keys(answer.into_inner().trusted),
                Ok(Err(error)) => {
                    tracing::debug!(node = %other, %error, "the other node did not propose this node's addresses");
                }
                Err(_) => {}
            }
        }))
        .await;
    }
}

/// Whether there is nothing to propose: the local copy of the state already matches `announcement`, or the announced node is not
/// a member of the cluster.
pub(crate) fn is_recorded(raft: &Handle, announcement: &SetNodeAddress) -> bool {
    raft.read(|state| {
        state.node(announcement.node).filter(|node| !node.removed).is_none_or(|node| {
            (&node.addresses, &node.version, node.max_version)
                == (&announcement.addresses, &announcement.version, announcement.max_version)
        })
    })
}

/// The SHA-256 hashes (`spki`) of all node keys that the cluster currently accepts, each with its node's id.
pub(crate) fn admitted_node_keys(state: &State) -> Vec<v1::TrustedNode> {
    let is_admitted = |key: &&KeyRecord| {
        query::check_admission(state, &key.spki, &key.identity) == query::Admission::Admitted
    };
    let to_trusted_node = |key: &KeyRecord| match key.identity {
        Actor::Node(node) => Some(v1::TrustedNode { id: node.0, spki_sha256: key.spki.to_vec().into() }),
        _ => None,
    };
    state.node_keys().filter(is_admitted).filter_map(to_trusted_node).collect()
}

/// Builds the Raft log entry for an announcement. The entry names the announced node as its author (`actor`), regardless of which
/// node proposes it.
pub(crate) fn build_log_entry(announcement: SetNodeAddress) -> Entry {
    let actor = Actor::Node(announcement.node);
    Entry {
        actor,
        request_id: None,
        at: id::now(),
        term: None,
        command: Command::SetNodeAddress(announcement),
    }
}
