//! The accept loop of one TLS port. For each TCP connection it performs the TLS handshake with a timeout, and passes the
//! connection to the port's gRPC or web server.
//!
//! The number of *pre-auth* connections, those that have not authenticated yet, is limited. Each holds one *slot*. When no slot
//! is free, an idle pre-auth connection is *evicted*: it is closed to make room for the new one.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stratavore_certs::tls::ALPN_HTTP2;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::identity::admission::{Connections, Peer};
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, JoinRateLimiter};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::listen::stream::{AcceptedConnection, ConnectionInfo, JoinPortLimits};
use crate::tasks::{TaskKind, Tasks};

/// How many connections can wait for the gRPC server after their handshake. The server takes them at once, so the queue can be
/// short.
const ACCEPTED_QUEUE_CAPACITY: usize = 16;

/// The pause after an accept error, such as running out of file descriptors, so that the loop does not spin.
pub(crate) const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Takes over the connections that are not for gRPC.
pub(crate) trait WebServer: std::fmt::Debug + Send + Sync {
    fn take_over(&self, stream: TlsStream<TcpStream>, peer: Option<Peer>, slot: PreauthSlot);
}

/// Who is allowed to connect.
#[derive(Debug, Clone)]
pub(crate) enum AdmissionPolicy {
    /// Only peers whose certificate was verified in the handshake.
    Certified,
    /// Like `Certified`, but a peer without a certificate or without HTTP/2 is passed to the web server, which
    /// offers no gRPC.
    CertifiedOrWeb(Arc<dyn WebServer>),
    /// Any peer. This is the policy of the *join port*, on which new nodes, hosts and users get their first certificate.
    /// `rate_limiter` limits the rate of new connections, and `lifetime` limits how long each stays open.
    Unauthenticated { lifetime: Duration, rate_limiter: Arc<Mutex<JoinRateLimiter>> },
}

/// Accepts the connections of one TLS port.
pub(crate) struct Acceptor {
    /// The port's name in log messages.
    name: &'static str,
    listener: TcpListener,
    /// The current TLS configuration. Each new connection uses the latest value.
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    admission_policy: AdmissionPolicy,
    /// All open connections of this node.
    connections: Connections,
    /// The limit on connections that have not authenticated yet.
    preauth: PreauthLimiter,
    tasks: Tasks,
}

/// The queue from which the gRPC server takes its connections.
pub(crate) type Incoming = mpsc::Receiver<io::Result<AcceptedConnection>>;

impl Acceptor {
    /// Creates the acceptor. It accepts no connection until [`Acceptor::start`] is called.
    pub(crate) fn new(
        name: &'static str,
        listener: TcpListener,
        tls: watch::Receiver<Arc<rustls::ServerConfig>>,
        admission_policy: AdmissionPolicy,
        connections: Connections,
        tasks: Tasks,
    ) -> Self {
        Self {
            name,
            listener,
            tls,
            admission_policy,
            connections,
            preauth: PreauthLimiter::new(HANDSHAKES_MAX),
            tasks,
        }
    }

    /// Spawns the accept loop, and returns the queue of connections for the gRPC server.
    pub(crate) fn start(self) -> Incoming {
        let (grpc_queue, incoming) = mpsc::channel(ACCEPTED_QUEUE_CAPACITY);
        let tasks = self.tasks.clone();
        tasks.spawn(TaskKind::Accept, async move { self.run(grpc_queue).await });
        incoming
    }

    async fn run(self, grpc_queue: mpsc::Sender<io::Result<AcceptedConnection>>) -> Result<(), Infallible> {
        let stop = self.tasks.cancellation_token().clone();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                accepted = self.listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, address)) => {
                    self.spawn_handshake(tcp, address, &grpc_queue);
                    // Yield, so that a flood of connections cannot starve the node's other tasks.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(port = self.name, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Takes a pre-auth slot, which might evict another connection, and spawns the handshake.
    fn spawn_handshake(
        &self,
        tcp: TcpStream,
        address: SocketAddr,
        grpc_queue: &mpsc::Sender<io::Result<AcceptedConnection>>,
    ) {
        let slot = self.preauth.acquire_slot(address.ip());
        tcp.set_nodelay(true).ok();
        let handshake = Handshake {
            name: self.name,
            address,
            tls: self.tls.borrow().clone(),
            admission_policy: self.admission_policy.clone(),
            connections: self.connections.clone(),
            grpc_queue: grpc_queue.clone(),
        };
        let stop = self.tasks.cancellation_token().clone();
        self.tasks.spawn_infallible(TaskKind::Handshake, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = handshake.run(tcp, slot) => {}
            }
        });
    }
}

/// One TLS handshake in progress.
struct Handshake {
    name: &'static str,
    address: SocketAddr,
    tls: Arc<rustls::ServerConfig>,
    admission_policy: AdmissionPolicy,
    connections: Connections,
    grpc_queue: mpsc::Sender<io::Result<AcceptedConnection>>,
}

impl Handshake {
    async fn run(self, tcp: TcpStream, slot: PreauthSlot) {
        let (name, address) = (self.name, self.address);
        let evicted = slot.eviction_token().clone();
        let result = tokio::select! {
            result = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake_tls(tcp, &slot)) => result,
            () = evicted.cancelled() => {
                tracing::debug!(port = name, %address, "an idle unauthenticated connection was closed to make room for another");
                return;
            }
        };
        match result {
            Err(_) => tracing::debug!(port = name, %address, "handshake timed out"),
            Ok(Err(error)) => tracing::debug!(port = name, %address, %error, "handshake failed"),
            Ok(Ok(stream)) => match self.admit_to_grpc(stream, slot) {
                Some(accepted) => {
                    self.grpc_queue.send(Ok(accepted)).await.ok();
                }
                None => tracing::debug!(port = name, %address, "connection not admitted to gRPC"),
            },
        }
    }

    /// Performs the handshake in two steps, so that the arrival of the ClientHello counts as activity. That
    /// makes the connection less likely to be evicted.
    async fn handshake_tls(&self, tcp: TcpStream, slot: &PreauthSlot) -> io::Result<TlsStream<TcpStream>> {
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp).await?;
        slot.record_activity();
        hello.into_stream(self.tls.clone()).await
    }

    /// Applies the admission policy. Returns `None` if the connection is refused, or has been passed to the web server.
    fn admit_to_grpc(&self, stream: TlsStream<TcpStream>, slot: PreauthSlot) -> Option<AcceptedConnection> {
        let tls = stream.get_ref().1;
        let (certificates, is_http2) = (tls.peer_certificates(), tls.alpn_protocol() == Some(ALPN_HTTP2));
        let (peer, join_port_limits) = match &self.admission_policy {
            AdmissionPolicy::CertifiedOrWeb(web) if certificates.is_none() || !is_http2 => {
                let peer = certificates.and_then(Peer::from_certificates);
                web.take_over(stream, peer, slot);
                return None;
            }
            AdmissionPolicy::Certified | AdmissionPolicy::CertifiedOrWeb(_) => {
                let peer = Peer::from_certificates(certificates?)?;
                slot.mark_authenticated();
                (Some(peer), None)
            }
            AdmissionPolicy::Unauthenticated { lifetime, rate_limiter } => {
                // The rate limit applies after the handshake, so that bare TCP connections do not use it up.
                let mut limiter = rate_limiter.lock();
                if !limiter.allow(self.address.ip(), Instant::now()) {
                    return None;
                }
                // The connection never authenticates, so it keeps its pre-auth slot.
                (None, Some(JoinPortLimits::new(*lifetime, slot)))
            }
        };
        // Registering fails if the node has too many open connections.
        let registration = self.connections.register(peer.as_ref())?;
        let info = ConnectionInfo { peer, address: self.address };
        Some(AcceptedConnection::new(stream, info, registration, join_port_limits))
    }
}
