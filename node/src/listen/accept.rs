//! The accept loop of one TLS port: bounds first, then the handshake with a timeout, then the server above.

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
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES, JoinGate};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::listen::stream::{Accepted, ConnectionInfo, Unauthenticated};
use crate::server::tasks::{TaskKind, Tasks};
use crate::web::Web;

/// Finished handshakes that wait for the server above; it takes them immediately, so few are enough.
const ACCEPTED_QUEUE: usize = 16;

/// After an accept error (no file descriptors left) the loop rests this long instead of spinning.
pub(crate) const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Who may connect.
#[derive(Debug, Clone)]
pub(crate) enum AdmissionPolicy {
    /// Only peers whose certificate was verified in the handshake.
    Certified,
    /// The same for gRPC. A peer without a certificate or without HTTP/2 is handed to the HTTP server, which has no gRPC.
    CertifiedOrWeb(Web),
    /// Anybody, at a limited rate and for a limited time: the join port.
    Unauthenticated { lifetime: Duration, gate: Arc<Mutex<JoinGate>> },
}

/// One TLS port.
pub(crate) struct Acceptor {
    name: &'static str,
    listener: TcpListener,
    tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    admission_policy: AdmissionPolicy,
    connections: Connections,
    preauth: PreauthLimiter,
    tasks: Tasks,
}

/// What the server above takes connections from.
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
            preauth: PreauthLimiter::new(HANDSHAKES),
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

    /// Starts the handshake. Another may be evicted for it.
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

/// One handshake on its way to an accepted connection.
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
        let handshaken = tokio::select! {
            handshaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.shake(tcp, &slot)) => handshaken,
            () = evicted.cancelled() => {
                tracing::debug!(port = name, %address, "an idle unauthenticated connection was closed to make room for another");
                return;
            }
        };
        match handshaken {
            Err(_) => tracing::debug!(port = name, %address, "handshake timed out"),
            Ok(Err(error)) => tracing::debug!(port = name, %address, %error, "handshake failed"),
            Ok(Ok(stream)) => match self.accepted(stream, slot) {
                Some(accepted) => {
                    self.out.send(Ok(accepted)).await.ok();
                }
                None => tracing::debug!(port = name, %address, "connection not admitted to gRPC"),
            },
        }
    }

    /// In two steps, to see whether the peer has sent anything at all.
    async fn shake(&self, tcp: TcpStream, slot: &PreauthSlot) -> io::Result<TlsStream<TcpStream>> {
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp).await?;
        slot.heard();
        hello.into_stream(self.tls.clone()).await
    }

    fn accepted(&self, stream: TlsStream<TcpStream>, slot: PreauthSlot) -> Option<Accepted> {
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
                slot.proved();
                (Some(peer), None)
            }
            AdmissionPolicy::Unauthenticated { lifetime, gate } => {
                // Checked here, so that a peer that only connects uses up no one's turn.
                let mut gate = gate.lock().unwrap_or_else(PoisonError::into_inner);
                if !gate.pass(self.address.ip(), Instant::now()) {
                    return None;
                }
                (None, Some(Unauthenticated::new(*lifetime, slot)))
            }
        };
        let slot = self.connections.enter(peer.as_ref())?;
        let info = ConnectionInfo { peer, address: self.address };
        Some(Accepted::new(stream, info, slot, unauthenticated))
    }
}
