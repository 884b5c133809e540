//! The accept loop of one TLS port. For each TCP connection it takes a slot from the limit on unauthenticated
//! connections, performs the TLS handshake with a timeout, and passes the connection to the port's gRPC or
//! HTTP server.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use stratavore_certs::tls::ALPN_HTTP2;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::identity::admission::{Connections, Peer};
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, JoinRateLimiter};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::listen::stream::{Accepted, ConnectionInfo, Unauthenticated};
use crate::server::tasks::{TaskKind, Tasks};
use crate::web::Web;

/// The most connections that wait for the gRPC server after their handshake. The server takes them at once,
/// so few are enough.
const ACCEPTED_QUEUE: usize = 16;

/// The pause after an accept error, such as running out of file descriptors, so that the loop does not spin.
pub(crate) const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Who may connect.
#[derive(Debug, Clone)]
pub(crate) enum AdmissionPolicy {
    /// Only peers whose certificate was verified in the handshake.
    Certified,
    /// As `Certified`, but a peer without a certificate or without HTTP/2 is passed to the web server, which
    /// offers no gRPC.
    CertifiedOrWeb(Web),
    /// Any peer, for the port on which newcomers get their first certificate. `gate` limits the rate of
    /// connections, and `lifetime` their duration.
    Unauthenticated { lifetime: Duration, gate: Arc<Mutex<JoinRateLimiter>> },
}

/// One TLS port.
pub(crate) struct Acceptor {
    /// The port's name in log messages.
    name: &'static str,
    listener: TcpListener,
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    admission_policy: AdmissionPolicy,
    /// All open connections of this node.
    connections: Connections,
    /// The limit on connections that have not authenticated yet.
    preauth: PreauthLimiter,
    tasks: Tasks,
}

/// The queue from which the gRPC server takes its connections.
pub(crate) type Incoming = mpsc::Receiver<io::Result<Accepted>>;

impl Acceptor {
    /// A port that accepts once [`Acceptor::start`] is called.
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

    /// Starts accepting.
    pub(crate) fn start(self) -> Incoming {
        let (out, incoming) = mpsc::channel(ACCEPTED_QUEUE);
        let tasks = self.tasks.clone();
        tasks.spawn(TaskKind::Accept, async move { self.run(out).await });
        incoming
    }

    async fn run(self, out: mpsc::Sender<io::Result<Accepted>>) -> Result<(), Infallible> {
        let stop = self.tasks.token().clone();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                accepted = self.listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, address)) => {
                    self.admit(tcp, address, &out);
                    // Yield, so that a flood of connections waits for the node's other work.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(port = self.name, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Starts the handshake. If all slots for unauthenticated connections are taken, this closes an idle connection.
    fn admit(&self, tcp: TcpStream, address: SocketAddr, out: &mpsc::Sender<io::Result<Accepted>>) {
        let slot = self.preauth.enter(address.ip());
        tcp.set_nodelay(true).ok();
        let handshake = Handshake {
            name: self.name,
            address,
            tls: self.tls.borrow().clone(),
            admission_policy: self.admission_policy.clone(),
            connections: self.connections.clone(),
            out: out.clone(),
        };
        let stop = self.tasks.token().clone();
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
    out: mpsc::Sender<io::Result<Accepted>>,
}

impl Handshake {
    async fn run(self, tcp: TcpStream, slot: PreauthSlot) {
        let (name, address) = (self.name, self.address);
        let evicted = slot.evicted().clone();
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
                    self.out.send(Ok(accepted)).await.ok();
                }
                None => tracing::debug!(port = name, %address, "connection not admitted to gRPC"),
            },
        }
    }

    /// Performs the handshake in two steps, so that the arrival of the ClientHello counts as activity and
    /// delays eviction.
    async fn handshake_tls(&self, tcp: TcpStream, slot: &PreauthSlot) -> io::Result<TlsStream<TcpStream>> {
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp).await?;
        slot.record_activity();
        hello.into_stream(self.tls.clone()).await
    }

    /// Applies the admission policy. Returns `None` if the connection is refused, or has been passed to the web server.
    fn admit_to_grpc(&self, stream: TlsStream<TcpStream>, slot: PreauthSlot) -> Option<Accepted> {
        let tls = stream.get_ref().1;
        let (chain, is_http2) = (tls.peer_certificates(), tls.alpn_protocol() == Some(ALPN_HTTP2));
        let (peer, unauthenticated) = match &self.admission_policy {
            AdmissionPolicy::CertifiedOrWeb(web) if chain.is_none() || !is_http2 => {
                let peer = chain.and_then(Peer::of_chain);
                web.serve(stream, peer, slot);
                return None;
            }
            AdmissionPolicy::Certified | AdmissionPolicy::CertifiedOrWeb(_) => {
                let peer = Peer::of_chain(chain?)?;
                slot.mark_authenticated();
                (Some(peer), None)
            }
            AdmissionPolicy::Unauthenticated { lifetime, gate } => {
                // The rate limit applies after the handshake, so that bare TCP connections do not use it up.
                let mut gate = gate.lock().unwrap_or_else(PoisonError::into_inner);
                if !gate.allow(self.address.ip(), Instant::now()) {
                    return None;
                }
                (None, Some(Unauthenticated::new(*lifetime, slot)))
            }
        };
        let registration = self.connections.register(peer.as_ref())?;
        let info = ConnectionInfo { peer, address: self.address };
        Some(Accepted::new(stream, info, registration, unauthenticated))
    }
}
