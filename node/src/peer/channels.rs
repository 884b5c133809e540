//! gRPC to other nodes' API ports: lazy connections, recreated when a node moves.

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

/// An unresponsive peer is noticed before a viewer gives up.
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
    /// Further connections for the streams of viewers. Each stream holds a reference.
    viewers: Vec<Arc<Channel>>,
}

/// One connection to the API port of each other node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channels {
    raft: Handle,
    dialer: Dialer,
    ways: Arc<Mutex<BTreeMap<NodeId, AddressedChannel>>>,
}

impl Channels {
    pub(crate) fn new(raft: Handle, dialer: Dialer) -> Self {
        Self { raft, dialer, ways: Arc::default() }
    }

    /// A copy with its own connections: for traffic that must not wait behind the output that others read.
    pub(crate) fn apart(self) -> Self {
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
        let mut ways = self.ways.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(address) = address else {
            ways.remove(&node);
            return Err(PeerError::Unknown(node));
        };
        if let Some(way) = ways.get(&node).filter(|way| way.address == address) {
            return Ok(way.channel.clone());
        }
        let channel = self.connect(node, address.clone());
        ways.insert(node, AddressedChannel { address, channel: channel.clone(), viewers: Vec::new() });
        Ok(channel)
    }

    /// A channel with room for one more stream that may last for days; hold it as long as the stream. On a full connection
    /// a call would wait for another one to end.
    ///
    /// # Errors
    /// As [`Self::channel`].
    pub(crate) fn for_viewer(&self, node: NodeId) -> Result<Arc<Channel>, PeerError> {
        self.channel(node)?;
        let mut ways = self.ways.lock().unwrap_or_else(PoisonError::into_inner);
        let way = ways.get_mut(&node).ok_or(PeerError::Unknown(node))?;
        if let Some(free) =
            way.viewers.iter().find(|channel| Arc::strong_count(channel) < grpc::STREAMS_MAX as usize)
        {
            return Ok(Arc::clone(free));
        }
        let channel = Arc::new(self.connect(node, way.address.clone()));
        way.viewers.push(Arc::clone(&channel));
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
