//! A cache of gRPC channels to the API ports of other nodes. A channel connects on first use, and is replaced
//! when its node's address changes.
//!
//! A *viewer* is a client that watches the terminal of a command on some host. If that host is connected to another node, this
//! node forwards the viewer's stream to that node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use stratavore_model::NodeId;
use stratavore_proto::window;
use stratavore_raft::Handle;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::limits::STREAMS_MAX;
use crate::peer::dial::Dialer;

/// The interval between HTTP/2 pings. It is short, so that this node notices an unresponsive peer before a viewer times out.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a node cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("node {0} is not a node of this cluster, or was removed")]
    Unknown(NodeId),
}

/// The cached channels to one node, and the address that they connect to.
struct NodeChannels {
    address: String,
    /// The channel for ordinary calls.
    channel: Channel,
    /// Extra channels for the long-lived streams of viewers. Each stream holds a clone of the `Arc`, so the reference count tells
    /// how many streams a channel carries.
    viewer_channels: Vec<Arc<Channel>>,
}

/// The cache of channels to the other nodes. Clones share the cache, and are cheap.
#[derive(Clone)]
pub(crate) struct Channels {
    raft: Handle,
    /// Opens the TLS connections to other nodes.
    dialer: Dialer,
    by_node: Arc<Mutex<BTreeMap<NodeId, NodeChannels>>>,
}

impl Channels {
    pub(crate) fn new(raft: Handle, dialer: Dialer) -> Self {
        Self { raft, dialer, by_node: Arc::default() }
    }

    /// Returns a new, empty cache. It opens its own connections, for traffic that must not queue behind other data.
    pub(crate) fn into_separate_cache(self) -> Self {
        Self::new(self.raft, self.dialer)
    }

    /// A channel to `node`'s API port; calls over it carry this node's certificate. Nothing is dialled before the first
    /// call.
    ///
    /// # Errors
    /// Fails if this node's copy of the cluster state has no such node, or lists it as removed.
    pub(crate) fn channel(&self, node: NodeId) -> Result<Channel, PeerError> {
        let address = self.raft.read(|state| {
            state.node(node).filter(|node| !node.removed).map(|node| node.addresses.grpc.clone())
        });
        let mut by_node = self.by_node.lock();
        let Some(address) = address else {
            by_node.remove(&node);
            return Err(PeerError::Unknown(node));
        };
        if let Some(cached) = by_node.get(&node).filter(|cached| cached.address == address) {
            return Ok(cached.channel.clone());
        }
        let channel = self.new_lazy_channel(node, address.clone());
        by_node.insert(node, NodeChannels { address, channel: channel.clone(), viewer_channels: Vec::new() });
        Ok(channel)
    }

    /// Returns a channel with capacity for one more long-lived stream. A connection allows only a limited number of streams. At
    /// that limit, a new call would wait until a stream ends, which may take days. The streams are therefore counted, by the
    /// `Arc`'s reference count. The caller must keep the `Arc` for as long as its stream is open.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::channel`].
    pub(crate) fn channel_for_viewer(&self, node: NodeId) -> Result<Arc<Channel>, PeerError> {
        // This creates the node's entry in the cache, or replaces an outdated one.
        self.channel(node)?;
        let mut by_node = self.by_node.lock();
        let cached = by_node.get_mut(&node).ok_or(PeerError::Unknown(node))?;
        if let Some(with_capacity) =
            cached.viewer_channels.iter().find(|channel| Arc::strong_count(channel) < STREAMS_MAX as usize)
        {
            return Ok(Arc::clone(with_capacity));
        }
        let channel = Arc::new(self.new_lazy_channel(node, cached.address.clone()));
        cached.viewer_channels.push(Arc::clone(&channel));
        Ok(channel)
    }

    fn new_lazy_channel(&self, node: NodeId, address: String) -> Channel {
        let dialer = self.dialer.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let (dialer, address) = (dialer.clone(), address.clone());
            async move { Ok::<_, io::Error>(TokioIo::new(dialer.dial(node, &address).await?)) }
        });
        // This URL is a placeholder and is never resolved, because the connector dials `address`.
        Endpoint::from_static("http://node.invalid")
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(false)
            .initial_stream_window_size(window::STREAM_BYTES)
            .initial_connection_window_size(window::connection_bytes(STREAMS_MAX))
            .connect_with_connector_lazy(connector)
    }
}
