//! Tells the cluster this node's current addresses and version, when the state says otherwise (P21, P22). Runs on every node: the
//! proposal finds the leader on its own, or goes through any other node while the leader, which knows only the old address, cannot reach
//! this one. Other nodes answer with the nodes that they know, so a node that was away for long learns of those that joined meanwhile,
//! and admits them when they bring it up to date.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_model::command::SetNodeAddress;
use stratavore_model::{
    Actor, COMMAND_VERSION, Command, Entry, KeyRecord, NodeAddresses, NodeId, Rejected, State, query,
};
use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert::id;
use crate::identity::admission::Registry;
use crate::peer::channels::Channels;

/// Between two attempts while the cluster cannot commit.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Barring an election, a leader that can reach this node has been heard from by then; any other leader must be told.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// Pause between two requests for the node list, while this node is out of touch.
const ASK_PAUSE: Duration = Duration::from_secs(2);

/// Timeout for another node to tell the cluster.
const TOLD_WITHIN: Duration = Duration::from_secs(2);

/// Why the cluster does not know.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AnnounceError {
    #[error("the cluster refused this node's addresses: {0}")]
    Refused(#[from] Rejected),
}

/// One announcement.
pub(crate) struct Announce {
    pub(crate) node: NodeId,
    pub(crate) addresses: NodeAddresses,
    pub(crate) raft: Handle,
    pub(crate) channels: Channels,
    pub(crate) registry: Arc<Registry>,
}

impl Announce {
    /// Waits until this node is known here, and proposes until the cluster knows.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), AnnounceError> {
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            done = self.announce() => {
                done.inspect_err(|error| tracing::error!(%error, "not announced"))?;
                tokio::select! {
                    () = stop.cancelled() => Ok(()),
                    () = self.keep_in_touch() => Ok(()),
                }
            }
        }
    }

    /// This node refuses a leader that it does not know, so it must learn of that leader from other nodes.
    async fn keep_in_touch(&self) {
        loop {
            tokio::time::sleep(ASK_PAUSE).await;
            if !self.raft.is_fresh() {
                self.tell_others().await;
            }
        }
    }

    async fn announce(&self) -> Result<(), AnnounceError> {
        let mut applied = self.raft.applied();
        while !self.raft.read(|state| state.node(self.node).is_some()) {
            if applied.changed().await.is_err() {
                return Ok(());
            }
        }
        // The applied state may be stale; compare only with the cluster's current state.
        loop {
            match tokio::time::timeout(HEARD_WITHIN, self.raft.linearize()).await {
                Ok(Ok(_)) if is_known(&self.raft, &self.said()) => return Ok(()),
                Ok(Ok(_)) => match self.raft.propose(entry(self.said())).await {
                    Ok(applied) => return Ok(applied.reply.into_result().map(drop)?),
                    Err(error) => tracing::info!(%error, "this node's addresses were not committed yet"),
                },
                Ok(Err(_)) | Err(_) => self.tell_others().await,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn said(&self) -> SetNodeAddress {
        SetNodeAddress {
            node: self.node,
            addresses: self.addresses.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            max_version: COMMAND_VERSION,
        }
    }

    /// Asks the other nodes to propose it. The leader's next message shows that it was accepted.
    async fn tell_others(&self) {
        let others: Vec<NodeId> = self.raft.read(|state| {
            let others = state.nodes().filter(|node| !node.removed && node.id != self.node);
            others.map(|node| node.id).collect()
        });
        let SetNodeAddress {
            node,
            addresses: NodeAddresses { grpc, quic, raft, join },
            version,
            max_version,
        } = self.said();
        let node = Some(v1::NodeAddress { id: node.0, grpc, quic, raft, join });
        let request = v1::AnnounceRequest { node, version, max_version };
        join_all(others.into_iter().map(async |other| {
            let Ok(channel) = self.channels.channel(other) else { return };
            let mut client = PeerServiceClient::new(channel);
            match tokio::time::timeout(TOLD_WITHIN, client.announce(request.clone())).await {
                Ok(Ok(answer)) => self.registry.introduce(answer.into_inner().trusted),
                Ok(Err(error)) => {
                    tracing::debug!(node = %other, %error, "it did not pass on where this node is");
                }
                Err(_) => {}
            }
        }))
        .await;
    }
}

/// Whether the state applied here says the same.
pub(crate) fn is_known(raft: &Handle, said: &SetNodeAddress) -> bool {
    raft.read(|state| {
        state.node(said.node).filter(|node| !node.removed).is_none_or(|node| {
            (&node.addresses, &node.version, node.max_version)
                == (&said.addresses, &said.version, said.max_version)
        })
    })
}

/// The nodes and keys that may act.
pub(crate) fn registered(state: &State) -> Vec<v1::TrustedNode> {
    let admitted =
        |key: &&KeyRecord| query::admission(state, &key.spki, &key.identity) == query::Admission::Admitted;
    let node = |key: &KeyRecord| match key.identity {
        Actor::Node(node) => Some(v1::TrustedNode { id: node.0, spki_sha256: key.spki.to_vec().into() }),
        _ => None,
    };
    state.node_keys().filter(admitted).filter_map(node).collect()
}

/// The entry's actor is the node that it is about, regardless of which node proposes it.
pub(crate) fn entry(said: SetNodeAddress) -> Entry {
    let actor = Actor::Node(said.node);
    Entry { actor, request_id: None, at: id::now(), term: None, command: Command::SetNodeAddress(said) }
}
