//! Opens TLS connections to other nodes. The peer must be the intended node, and its public key must be in the *registry*, the
//! cluster's replicated list of its members' keys. If either check fails, the connection is dropped before any application data
//! is sent. A key is identified by `spki`, the hash of its SubjectPublicKeyInfo.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use stratavore_certs::Credentials;
use stratavore_certs::tls::{self, KeyStatus, Refusal};
use stratavore_model::{Actor, NodeId};
use stratavore_raft::{Connector, Peer, Transport};
use stratavore_settings::format_error_chain;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::identity::admission::{self, Registry};
use crate::identity::removal::RemovalDetector;

/// The time limit for the TCP and TLS handshakes together. A peer at the same site answers in milliseconds,
/// and an election must not wait for a dead one.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// When a node has several candidate addresses, each is dialled this long after the previous one, without waiting for that
/// attempt to fail. A machine that is gone never answers, and waiting for its timeout would delay elections.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(200);

/// Dials nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Dialer {
    /// This node's current key and certificate.
    credentials: watch::Receiver<Arc<Credentials>>,
    registry: Arc<Registry>,
    dial_errors: Arc<DialErrors>,
    dial_results: Arc<Mutex<DialResults>>,
    /// Records which peers have reported that this node was removed from the cluster.
    removal_reports: RemovalDetector,
}

/// The results of dialling nodes for Raft.
#[derive(Default)]
struct DialResults {
    /// The nodes whose latest dial has not succeeded.
    unreached_nodes: BTreeSet<NodeId>,
    /// The address at which this node last saw each peer: the peer either announced that address or answered there. The
    /// address can differ from the peer's address in the replicated state.
    last_seen_addresses: BTreeMap<NodeId, String>,
}

impl Dialer {
    pub(crate) fn new(
        credentials: watch::Receiver<Arc<Credentials>>,
        registry: Arc<Registry>,
        removal_reports: RemovalDetector,
    ) -> Self {
        Self {
            credentials,
            registry,
            dial_errors: Arc::default(),
            dial_results: Arc::default(),
            removal_reports,
        }
    }

    /// Connects to `address` and checks that `node` answers there.
    ///
    /// # Errors
    /// Fails if nothing answers, if another node answers, or if the peer's key is not registered.
    pub(crate) async fn dial(&self, node: NodeId, address: &str) -> io::Result<PeerStream> {
        let dialled = match tokio::time::timeout(DIAL_TIMEOUT, self.connect(node, address)).await {
            Ok(dialled) => dialled,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")),
        };
        self.dial_errors.log_if_changed(node, address, dialled.as_ref().err());
        let stream = dialled.inspect_err(|error| record_revocation(error, &self.removal_reports, node))?;
        Ok(PeerStream { stream, removal_reports: self.removal_reports.clone(), peer: node })
    }

    async fn connect(&self, node: NodeId, address: &str) -> io::Result<TlsStream<TcpStream>> {
        let config = tls::raft_client(&self.credentials.borrow(), node.0).map_err(io::Error::other)?;
        let (stream, peer) = connect_tls(config, address).await?;
        match self.registry.node_key_status(&Actor::Node(node), &peer.spki) {
            KeyStatus::Admit => Ok(stream),
            KeyStatus::Revoked => Err(refusal_error(node, "was removed from the cluster")),
            KeyStatus::Unknown => Err(refusal_error(node, "presents a key that is not registered for it")),
        }
    }

    /// Like [`Dialer::dial`], but also tries newer addresses of the node. This is needed because the Raft library, openraft,
    /// keeps dialling the address that a member had when the current leader was elected.
    async fn dial_any_address(&self, node: NodeId, address: &str) -> io::Result<PeerStream> {
        let last_seen = {
            let mut dial_results = self.dial_results();
            // Mark the node as unreached before dialling, since the caller might cancel this future before it completes.
            dial_results.unreached_nodes.insert(node);
            dial_results.last_seen_addresses.get(&node).cloned()
        };
        let candidates = candidate_addresses(last_seen, self.registry.raft_address(node), address);
        let dials = candidates.iter().zip(0..).map(|(candidate, position)| {
            async move {
                if position > 0 {
                    tokio::time::sleep(NEXT_ADDRESS_DELAY * position).await;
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
        self.dial_results.lock()
    }

    /// Records that `node` was seen at `address`. Raft connections to it try that address first from now on.
    pub(crate) fn set_last_seen_address(&self, node: NodeId, address: String) {
        self.dial_results().last_seen_addresses.insert(node, address);
    }

    /// Returns the nodes for which Raft's latest dial has failed or is still in progress.
    pub(crate) fn unreached_nodes(&self) -> BTreeSet<NodeId> {
        self.dial_results().unreached_nodes.clone()
    }

    /// Connects to `address` and returns the node of this cluster that answers there, if any.
    pub(crate) async fn identify_node_at(&self, address: &str) -> Option<NodeId> {
        let config = tls::grpc_client(&self.credentials.borrow()).ok()?;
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

/// Returns a node's distinct candidate addresses, newest first: where it was last seen, its address in the replicated state, and
/// the address that Raft asked for.
fn candidate_addresses(
    last_seen: Option<String>,
    registered: Option<String>,
    requested: &str,
) -> Vec<String> {
    let mut candidates = Vec::with_capacity(3);
    for candidate in last_seen.into_iter().chain(registered).chain([requested.to_owned()]) {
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
    let peer = stream.get_ref().1.peer_certificates().and_then(admission::Peer::from_certificates);
    let peer = peer.ok_or_else(|| io::Error::other("no certificate"))?;
    Ok((stream, peer))
}

/// The node that answers at `address` with a certificate of this cluster, whether it is a member or not.
pub(crate) async fn certified_node_at(credentials: &Credentials, address: &str) -> io::Result<NodeId> {
    let config = tls::grpc_client(credentials).map_err(io::Error::other)?;
    match connect_tls(config, address).await?.1.actor {
        Actor::Node(node) => Ok(node),
        other => Err(io::Error::other(format!("{other} is no node"))),
    }
}

/// Opens a gRPC channel to `node` with a single connection. Use it before the local node has started Raft: until then there is no
/// registry to check the peer's key against. If the peer answers that the local node was removed from the cluster, the answer is
/// recorded in `removal_reports`.
///
/// # Errors
/// Fails if `node` does not answer at `address`.
pub(crate) async fn open_channel_without_registry(
    credentials: &Credentials,
    node: NodeId,
    address: &str,
    removal_reports: &RemovalDetector,
) -> io::Result<Channel> {
    let config = tls::raft_client(credentials, node.0).map_err(io::Error::other)?;
    let (stream, _) = tokio::time::timeout(DIAL_TIMEOUT, connect_tls(config, address)).await??;
    let mut stream =
        Some(TokioIo::new(PeerStream { stream, removal_reports: removal_reports.clone(), peer: node }));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        async move { stream }
    });
    // This host name is a placeholder. It is never looked up, because the stream is already open.
    let endpoint = Endpoint::from_static("http://node.invalid");
    endpoint.connect_with_connector(connector).await.map_err(io::Error::other)
}

fn refusal_error(node: NodeId, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("node {node} {reason}"))
}

/// The latest error for each node and address. Raft redials constantly, so an error is logged only when it
/// changes.
#[derive(Default)]
struct DialErrors {
    last: Mutex<BTreeMap<(NodeId, String), String>>,
}

impl DialErrors {
    fn log_if_changed(&self, node: NodeId, address: &str, error: Option<&io::Error>) {
        let mut last = self.last.lock();
        let key = (node, address.to_owned());
        let Some(error) = error else {
            if last.remove(&key).is_some() {
                tracing::info!(%node, address, "node reached again");
            }
            return;
        };
        let text =
            Refusal::find(error).map_or_else(|| format_error_chain(error), |refusal| refusal.to_string());
        if last.get(&key) != Some(&text) {
            tracing::warn!(%node, address, error = %text, "node not reached");
            last.insert(key, text);
        }
    }
}

/// When a node is removed from the cluster, its key is revoked. If `error` says that `peer` refused this node's key as revoked,
/// this records the peer in `removal_reports`.
fn record_revocation(error: &io::Error, removal_reports: &RemovalDetector, peer: NodeId) {
    if Refusal::find(error) == Some(Refusal::Revoked) {
        removal_reports.record_report(peer);
    }
}

/// A TLS stream that checks whether a read error means that this node's key was revoked. In TLS 1.3, a client learns that the
/// server has refused its key only at the first read after the handshake.
pub(crate) struct PeerStream {
    stream: TlsStream<TcpStream>,
    removal_reports: RemovalDetector,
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
            record_revocation(error, &self.removal_reports, self.peer);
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

    /// The prefix `p21` refers to rule P21 (cluster membership) in docs/internals/protocol.md.
    #[test]
    fn p21_a_node_is_dialled_at_its_newer_addresses_before_the_one_raft_has() {
        let some = |candidate: &str| Some(candidate.to_owned());
        assert_eq!(candidate_addresses(None, None, "old"), ["old"]);
        assert_eq!(candidate_addresses(None, some("old"), "old"), ["old"]);
        assert_eq!(candidate_addresses(None, some("new"), "old"), ["new", "old"]);
        assert_eq!(candidate_addresses(some("seen"), some("new"), "old"), ["seen", "new", "old"]);
        assert_eq!(candidate_addresses(some("new"), some("new"), "old"), ["new", "old"]);
    }
}
