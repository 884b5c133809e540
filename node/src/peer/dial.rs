//! Opens TLS connections to other nodes. The peer must be exactly the intended node, and its key must be in
//! the *registry*, the set of keys that the replicated state admits. Otherwise the connection is dropped before any
//! application data is sent. A key is identified by `spki`, the hash of its SubjectPublicKeyInfo.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use hyper_util::rt::TokioIo;
use stratavore_certs::Credentials;
use stratavore_certs::tls::{self, KeyStatus, Refusal};
use stratavore_model::{Actor, NodeId};
use stratavore_raft::{Connector, Peer, Transport};
use stratavore_settings::chain;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::identity::admission::{self, Registry};
use crate::identity::removal::Removal;

/// The time limit for the TCP and TLS handshakes together. A peer at the same site answers in milliseconds,
/// and an election must not wait for a dead one.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// When a node has several candidate addresses, each is dialled this long after the previous one. A machine
/// that is gone never answers, so waiting for the full timeout would delay elections.
const HEAD_START: Duration = Duration::from_millis(200);

/// Dials nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Dialer {
    /// This node's current key and certificate.
    own: watch::Receiver<Arc<Credentials>>,
    registry: Arc<Registry>,
    dial_errors: Arc<DialErrors>,
    dial_results: Arc<Mutex<DialResults>>,
    /// Collects the peers that say that this node was removed from the cluster.
    removal: Removal,
}

/// The results of dialling nodes for Raft.
#[derive(Default)]
struct DialResults {
    /// The nodes whose latest dial has not succeeded.
    unreached_nodes: BTreeSet<NodeId>,
    /// Nodes found at an address other than the one that the cluster has.
    found: BTreeMap<NodeId, String>,
}

impl Dialer {
    /// A peer that reports this node's key as removed is recorded in `removal`.
    pub(crate) fn new(
        own: watch::Receiver<Arc<Credentials>>,
        registry: Arc<Registry>,
        removal: Removal,
    ) -> Self {
        Self { own, registry, dial_errors: Arc::default(), dial_results: Arc::default(), removal }
    }

    /// Connects to `address` and checks that `node` answers there.
    ///
    /// # Errors
    /// Nothing answers, another node answers, or its key is not registered.
    pub(crate) async fn dial(&self, node: NodeId, address: &str) -> io::Result<PeerStream> {
        let dialled = match tokio::time::timeout(DIAL_TIMEOUT, self.connect(node, address)).await {
            Ok(dialled) => dialled,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")),
        };
        self.dial_errors.log_change(node, address, dialled.as_ref().err());
        let stream = dialled.inspect_err(|error| record_revocation(error, &self.removal, node))?;
        Ok(PeerStream { stream, removal: self.removal.clone(), peer: node })
    }

    async fn connect(&self, node: NodeId, address: &str) -> io::Result<TlsStream<TcpStream>> {
        let config = tls::raft_client(&self.own.borrow(), node.0).map_err(io::Error::other)?;
        let (stream, peer) = connect_tls(config, address).await?;
        match self.registry.node_key_status(&Actor::Node(node), &peer.spki) {
            KeyStatus::Admit => Ok(stream),
            KeyStatus::Revoked => Err(refused(node, "was removed from the cluster")),
            KeyStatus::Unknown => Err(refused(node, "shows a key that is not registered for it")),
        }
    }

    /// As [`Dialer::dial`], but also tries newer addresses of the node. This is needed because openraft keeps dialling the address that
    /// a member had when the leader was elected.
    async fn dial_any_address(&self, node: NodeId, address: &str) -> io::Result<PeerStream> {
        let found = {
            let mut dial_results = self.dial_results();
            // Mark the node as unreached first, since the caller may cancel this future.
            dial_results.unreached_nodes.insert(node);
            dial_results.found.get(&node).cloned()
        };
        let candidates = candidate_addresses(found, self.registry.raft_address(node), address);
        let dials = candidates.iter().zip(0..).map(|(candidate, position)| {
            async move {
                if position > 0 {
                    tokio::time::sleep(HEAD_START * position).await;
                }
                self.dial(node, candidate).await
            }
            .boxed()
        });
        let (stream, _) = select_ok(dials).await?;
        self.dial_results().unreached_nodes.remove(&node);
        Ok(stream)
    }

    fn dial_results(&self) -> MutexGuard<'_, DialResults> {
        self.dial_results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `node` was seen at `address`. Raft connections to it try that address first from now on.
    pub(crate) fn set_found(&self, node: NodeId, address: String) {
        self.dial_results().found.insert(node, address);
    }

    /// The nodes that raft has not reached since it last dialled them.
    pub(crate) fn unreached(&self) -> BTreeSet<NodeId> {
        self.dial_results().unreached_nodes.clone()
    }

    /// Connects to `address` and returns the node of this cluster that answers there, if any.
    pub(crate) async fn identify_node_at(&self, address: &str) -> Option<NodeId> {
        let config = tls::grpc_client(&self.own.borrow()).ok()?;
        let answered = tokio::time::timeout(DIAL_TIMEOUT, connect_tls(config, address)).await.ok()?;
        let admission::Peer { actor, spki } = answered.ok()?.1;
        match actor {
            Actor::Node(node) if self.registry.node_key_status(&actor, &spki) == KeyStatus::Admit => {
                Some(node)
            }
            _ => None,
        }
    }

    /// Returns the function with which Raft opens its connections.
    pub(crate) fn connector(&self) -> Connector {
        let dialer = self.clone();
        Arc::new(move |peer: Peer| {
            let dialer = dialer.clone();
            Box::pin(async move {
                Ok(Box::new(dialer.dial_any_address(peer.node, &peer.address).await?) as Box<dyn Transport>)
            })
        })
    }
}

/// A node's distinct candidate addresses, newest first: where it was last seen, its address in the applied
/// state, and the address that Raft asked for.
fn candidate_addresses(found: Option<String>, registered: Option<String>, given: &str) -> Vec<String> {
    let mut candidates = Vec::with_capacity(3);
    for candidate in found.into_iter().chain(registered).chain([given.to_owned()]) {
        if !candidates.contains(&candidate) {
            candidates.push(candidate);
        }
    }
    candidates
}

/// Opens a TLS connection, and returns it with the peer's identity.
async fn connect_tls(
    config: Arc<ClientConfig>,
    address: &str,
) -> io::Result<(TlsStream<TcpStream>, admission::Peer)> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    let stream = TlsConnector::from(config).connect(tls::server_name(), tcp).await?;
    let peer = stream.get_ref().1.peer_certificates().and_then(admission::Peer::of_chain);
    let peer = peer.ok_or_else(|| io::Error::other("no certificate"))?;
    Ok((stream, peer))
}

/// Opens a gRPC channel to `node` with a single connection, for a node that has not started Raft yet and so
/// has no registry. If the peer answers that this node was removed, that is recorded in `removal`.
///
/// # Errors
/// `node` does not answer at `address`.
pub(crate) async fn channel(
    own: &Credentials,
    node: NodeId,
    address: &str,
    removal: &Removal,
) -> io::Result<Channel> {
    let config = tls::raft_client(own, node.0).map_err(io::Error::other)?;
    let (stream, _) = tokio::time::timeout(DIAL_TIMEOUT, connect_tls(config, address)).await??;
    let mut stream = Some(TokioIo::new(PeerStream { stream, removal: removal.clone(), peer: node }));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        async move { stream }
    });
    // The name is not resolved: the stream is already open.
    let endpoint = Endpoint::from_static("http://node.invalid");
    endpoint.connect_with_connector(connector).await.map_err(io::Error::other)
}

fn refused(node: NodeId, what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("node {node} {what}"))
}

/// The latest error for each node and address. Raft redials constantly, so an error is logged only when it
/// changes.
#[derive(Default)]
struct DialErrors {
    last: Mutex<BTreeMap<(NodeId, String), String>>,
}

impl DialErrors {
    fn log_change(&self, node: NodeId, address: &str, error: Option<&io::Error>) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (node, address.to_owned());
        let Some(error) = error else {
            if last.remove(&key).is_some() {
                tracing::info!(%node, address, "node reached again");
            }
            return;
        };
        let text = Refusal::find(error).map_or_else(|| chain(error), |refusal| refusal.to_string());
        if last.get(&key) != Some(&text) {
            tracing::warn!(%node, address, error = %text, "node not reached");
            last.insert(key, text);
        }
    }
}

/// If `error` says that the peer has revoked this node's key, records the peer in `removal`.
fn record_revocation(error: &io::Error, removal: &Removal, peer: NodeId) {
    if Refusal::find(error) == Some(Refusal::Revoked) {
        removal.record_report(peer);
    }
}

/// A TLS stream that checks its read errors for a revocation of this node's key. In TLS 1.3 a client learns
/// of that only at its first read.
pub(crate) struct PeerStream {
    stream: TlsStream<TcpStream>,
    removal: Removal,
    peer: NodeId,
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Poll::Ready(Err(error)) = &polled {
            record_revocation(error, &self.removal, self.peer);
        }
        polled
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p21_a_node_is_dialled_at_its_newer_addresses_before_the_one_raft_has() {
        let at = |candidate: &str| Some(candidate.to_owned());
        assert_eq!(candidate_addresses(None, None, "old"), ["old"]);
        assert_eq!(candidate_addresses(None, at("old"), "old"), ["old"]);
        assert_eq!(candidate_addresses(None, at("new"), "old"), ["new", "old"]);
        assert_eq!(candidate_addresses(at("found"), at("new"), "old"), ["found", "new", "old"]);
        assert_eq!(candidate_addresses(at("new"), at("new"), "old"), ["new", "old"]);
    }
}
