//! The QUIC endpoint to which agents connect: its transport settings and its accept loop. The loop limits
//! concurrent handshakes, so that a flood of new connections cannot starve the agents that are already
//! connected.

use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, Incoming, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};
use stratavore_proto::window;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::link::driver::DriverThreadRuntime;
use crate::link::handshake::Handshaker;
use crate::link::reset;
use crate::listen::bounds::HANDSHAKE_TIMEOUT;
use crate::program::exit::{Code, Failure};
use crate::server::tasks::{TaskKind, Tasks};

/// The most handshakes in progress at once. quinn processes a connection's first packet under the endpoint's lock,
/// so more would stall the connected agents.
const HANDSHAKES_MAX: usize = 64;
/// With more handshakes than this in progress, a client must first prove its address by answering a QUIC
/// Retry packet.
const HANDSHAKES_UNVALIDATED_MAX: usize = 32;
/// The most connections that may be queued for a handshake or in one. When another node dies, its agents
/// queue here instead of being refused and backing off. Each queued connection holds a packet or two.
const WAITING_MAX: usize = 4096;
/// How long a connection may be queued. This is shorter than the agent's handshake timeout, so the agent gets
/// a refusal and retries after its back-off.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one handshake counts against `HANDSHAKES_MAX`. A slower one continues but frees its permit, so
/// that a stalled peer cannot block others.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);
/// The most streams that one agent may have open: the control stream and its calls about sessions. QUIC
/// preallocates a table of this size per agent.
const OPENED_BY_AGENT_MAX: u32 = 8;
/// The flow control window of a connection. It bounds both terminal output that viewers have not read and
/// input that runners have not read.
const CONNECTION_WINDOW_BYTES: u32 = window::of_connection(window::AGENT_STREAMS_MAX + OPENED_BY_AGENT_MAX);
/// The largest UDP payload that Ethernet carries. With `MTU_STEP`, MTU discovery reaches it in two probes.
/// Agents use the same values.
const MTU_MAX: u16 = 1452;
const MTU_STEP: u16 = 126;
/// The round-trip time assumed before the first measurement; agents use the same value. QUIC's default of 333
/// ms makes a lost handshake datagram cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Three times the agent's keep-alive interval of 15 s.
const IDLE_TIMEOUT_MS: u32 = 45_000;
/// How long closing connections may take to send their close frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The endpoint that accepts agents' connections.
pub(crate) struct AgentEndpoint {
    endpoint: Endpoint,
    /// Takes over each connection once its QUIC handshake is complete.
    handshaker: Arc<Handshaker>,
    tasks: Tasks,
}

impl AgentEndpoint {
    /// Creates the endpoint on a bound socket. The key for stateless resets is derived from `secret`; see
    /// [`reset::endpoint_config`].
    ///
    /// # Errors
    /// The TLS configuration does not suit QUIC, or the socket is unusable.
    pub(crate) fn new(
        socket: UdpSocket,
        tls: &watch::Receiver<Arc<rustls::ServerConfig>>,
        handshaker: Handshaker,
        secret: &[u8],
        tasks: Tasks,
    ) -> Result<Self, Failure> {
        let config = server_config(tls.borrow().clone())?;
        let open =
            |runtime| Endpoint::new(reset::endpoint_config(secret), Some(config), socket, Arc::new(runtime));
        let endpoint = DriverThreadRuntime::new()
            .and_then(open)
            .map_err(|error| Failure::generic("cannot open the QUIC endpoint", &error))?;
        Ok(Self { endpoint, handshaker: Arc::new(handshaker), tasks })
    }

    /// Starts accepting agents; a new certificate reaches new connections as soon as `tls` changes.
    pub(crate) fn start(self, tls: watch::Receiver<Arc<rustls::ServerConfig>>) {
        let tasks = self.tasks.clone();
        tasks.spawn(TaskKind::Link, async move { self.run(tls).await });
    }

    async fn run(self, mut tls: watch::Receiver<Arc<rustls::ServerConfig>>) -> Result<(), Infallible> {
        let stop = self.tasks.token().clone();
        let limits = HandshakeLimits {
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
        };
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = tls.changed() => self.reconfigure(tls.borrow_and_update().clone()),
                incoming = self.endpoint.accept() => match incoming {
                    Some(incoming) => self.admit(incoming, &limits),
                    None => break,
                },
            }
        }
        // Open connections watch the stop token themselves; this only refuses new ones.
        self.endpoint.set_server_config(None);
        Ok(())
    }

    fn reconfigure(&self, tls: Arc<rustls::ServerConfig>) {
        match server_config(tls) {
            Ok(config) => self.endpoint.set_server_config(Some(config)),
            Err(error) => tracing::error!(%error, "the renewed certificate is not usable for agents"),
        }
    }

    fn admit(&self, incoming: Incoming, limits: &HandshakeLimits) {
        let address = incoming.remote_address();
        let is_busy = limits.handshakes.available_permits() < HANDSHAKES_MAX - HANDSHAKES_UNVALIDATED_MAX;
        if is_busy && !incoming.remote_address_validated() {
            // Fails only for validated addresses, which this one is not.
            incoming.retry().ok();
            return;
        }
        let Ok(queue_permit) = limits.waiting.clone().try_acquire_owned() else {
            tracing::debug!(%address, "too many handshakes, agent refused for now");
            incoming.refuse();
            return;
        };
        let (handshaker, handshakes) = (self.handshaker.clone(), limits.handshakes.clone());
        self.tasks.spawn_infallible(TaskKind::AgentLink, async move {
            let Ok(Ok(permit)) = tokio::time::timeout(QUEUE_TIMEOUT, handshakes.acquire_owned()).await else {
                tracing::debug!(%address, "the handshake queue timed out, agent refused for now");
                incoming.refuse();
                return;
            };
            let connected = connect(incoming, address, permit).await;
            drop(queue_permit);
            if let Some(quic) = connected {
                handshaker.serve_connection(quic).await;
            }
        });
    }

    /// Returns a handle with which shutdown can wait until the close frames are sent.
    pub(crate) fn close_waiter(&self) -> CloseWaiter {
        CloseWaiter { endpoint: self.endpoint.clone() }
    }
}

/// Limits on what new connections may hold.
struct HandshakeLimits {
    /// One permit for each handshake in progress.
    handshakes: Arc<Semaphore>,
    /// One permit for each connection that is queued for a handshake or in one.
    waiting: Arc<Semaphore>,
}

/// Closes the endpoint at shutdown, and waits until the agents have been notified.
pub(crate) struct CloseWaiter {
    endpoint: Endpoint,
}

impl CloseWaiter {
    /// Closes all remaining connections and waits up to `CLOSE_TIMEOUT` for that to finish.
    pub(crate) async fn wait(&self) {
        self.endpoint.close(VarInt::from_u32(super::close::STOPPING), b"node stopping");
        tokio::time::timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await.ok();
    }
}

/// Performs the QUIC handshake, and holds `permit` for at most `PERMIT_HOLD_MAX` of it.
async fn connect(
    incoming: Incoming,
    address: SocketAddr,
    permit: OwnedSemaphorePermit,
) -> Option<quinn::Connection> {
    let mut connecting =
        incoming.accept().map_err(|error| tracing::debug!(%address, %error, "agent not accepted")).ok()?;
    let first_wait = tokio::time::timeout(PERMIT_HOLD_MAX, &mut connecting).await;
    drop(permit);
    let connected = match first_wait {
        Err(_) => tokio::time::timeout(HANDSHAKE_TIMEOUT - PERMIT_HOLD_MAX, connecting).await,
        connected => connected,
    };
    match connected {
        Ok(Ok(quic)) => Some(quic),
        Ok(Err(error)) => {
            tracing::debug!(%address, %error, "agent handshake failed");
            None
        }
        Err(_) => {
            tracing::debug!(%address, "agent handshake timed out");
            None
        }
    }
}

fn server_config(tls: Arc<rustls::ServerConfig>) -> Result<ServerConfig, Failure> {
    let crypto = QuicServerConfig::try_from(tls).map_err(|error| {
        Failure::saying(Code::Generic, format!("the TLS configuration does not suit QUIC: {error}"), "")
    })?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport()));
    Ok(config)
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX).minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(OPENED_BY_AGENT_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(window::STREAM_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(CONNECTION_WINDOW_BYTES.into())
        .datagram_receive_buffer_size(None)
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()));
    transport
}
