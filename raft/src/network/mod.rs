//! Raft traffic between nodes, over gRPC. The code that uses this crate supplies a [`Connector`] that opens the TLS connections,
//! so this crate knows nothing about certificates.
//!
//! Each call names the cluster and the node that it is meant for, and the receiver checks both.

pub(crate) mod client;
mod exchange;
pub(crate) mod server;
pub(crate) mod wire;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use stratavore_model::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// The gRPC metadata key for the cluster's id.
const CLUSTER_KEY: &str = "stratavore-cluster";
/// The gRPC metadata key for the id of the node that a call is meant for.
const TARGET_KEY: &str = "stratavore-target";

/// The size limit of a message on the raft port. It leaves ample room: the largest messages, batches of log entries and
/// chunks of a snapshot, are only a few MiB.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The node that a [`Connector`] is asked to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The peer's certificate must name this node.
    pub node: NodeId,
    /// `HOST:PORT` of its raft port.
    pub address: String,
}

/// An established, authenticated byte stream.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Transport for T {}

/// Connects to a peer's raft port, TLS included. It must finish or time out within about a second.
pub type Connector = Arc<dyn Fn(Peer) -> BoxFuture<'static, io::Result<Box<dyn Transport>>> + Send + Sync>;
