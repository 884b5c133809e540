//! A cache of gRPC channels to the API ports of other nodes. A channel connects on first use, and is replaced
//! when its node's address changes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use stratavore_model::NodeId;
use stratavore_proto::window;
use stratavore_raft::Handle;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::grpc;
use crate::peer::dial::Dialer;

/// A client may view a runner's terminal through this node and a peer. The ping interval is short, so that this node
/// notices an unresponsive peer before that client times out.
const KEEPALIVE: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a node cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("node {0} is not a node of this cluster, or was removed")]
    Unknown(NodeId),
}

/// One channel and the address it leads to.
struct AddressedChannel {
    address: String,
    channel: Channel,
    /// Extra connections for the long-lived streams of terminal viewers. Each stream holds a clone of the
    /// `Arc`, so the reference count tells how full a connection is.
    viewers: Vec<Arc<Channel>>,
}

/// One connection to the API port of each other node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channels {
    raft: Handle,
    dialer: Dialer,
    by_node: Arc<Mutex<BTreeMap<NodeId, AddressedChannel>>>,
}

impl Channels {
    pub(crate) fn new(raft: Handle, dialer: Dialer) -> Self {
        Self { raft, dialer, by_node: Arc::default() }
    }

    /// Returns a new, empty cache. It opens its own connections, for traffic that must not queue behind other data.
    pub(crate) fn with_own_connections(self) -> Self {
        Self::new(self.raft, self.dialer)
    }

    /// A channel to `node`'s API port; calls over it carry this node's certificate. Nothing is dialled before the first
    /// call.
    ///
    /// # Errors
    /// No such node in the applied state.
    pub(crate) fn channel(&self, node: NodeId) -> Result<Channel, PeerError> {
        let address = self.raft.read(|state| {
            state.node(node).filter(|node| !node.removed).map(|node| node.addresses.grpc.clone())
        });
        let mut by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(address) = address else {
            by_node.remove(&node);
            return Err(PeerError::Unknown(node));
        };
        if let Some(cached) = by_node.get(&node).filter(|cached| cached.address == address) {
            return Ok(cached.channel.clone());
        }
        let channel = self.connect(node, address.clone());
        by_node.insert(node, AddressedChannel { address, channel: channel.clone(), viewers: Vec::new() });
        Ok(channel)
    }

    /// Returns a channel with capacity for one more long-lived stream. The caller must keep the `Arc` for as
    /// long as the stream is open. The streams are counted because, on a connection at its stream limit, a new call
    /// would wait until another ended, which may take days.
    ///
    /// # Errors
    /// As [`Self::channel`].
    pub(crate) fn for_viewer(&self, node: NodeId) -> Result<Arc<Channel>, PeerError> {
        // This creates the node's entry in the cache, or replaces an outdated one.
        self.channel(node)?;
        let mut by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = by_node.get_mut(&node).ok_or(PeerError::Unknown(node))?;
        if let Some(free) =
            cached.viewers.iter().find(|channel| Arc::strong_count(channel) < grpc::STREAMS_MAX as usize)
        {
            return Ok(Arc::clone(free));
        }
        let channel = Arc::new(self.connect(node, cached.address.clone()));
        cached.viewers.push(Arc::clone(&channel));
        Ok(channel)
    }

    fn connect(&self, node: NodeId, address: String) -> Channel {
        let dialer = self.dialer.clone();
        let service = tower::service_fn(move |_: Uri| {
            let (dialer, address) = (dialer.clone(), address.clone());
            async move { Ok::<_, io::Error>(TokioIo::new(dialer.dial(node, &address).await?)) }
        });
        // The name is not resolved: the connector dials the node itself.
        Endpoint::from_static("http://node.invalid")
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(false)
            .initial_stream_window_size(window::STREAM_BYTES)
            .initial_connection_window_size(window::of_connection(grpc::STREAMS_MAX))
            .connect_with_connector_lazy(service)
    }
}
