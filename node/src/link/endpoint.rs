//! The QUIC endpoint: transport limits, and an accept loop that a handshake storm cannot turn against connected agents.

use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, Incoming, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};
use stratavore_proto::window;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::link::driver::OwnThread;
use crate::link::handshake::Handshaker;
use crate::link::reset;
use crate::listen::bounds::HANDSHAKE_TIMEOUT;
use crate::program::exit::{Code, Failure};
use crate::server::tasks::{TaskKind, Tasks};

/// quinn processes a first packet under the endpoint's lock: more concurrent handshakes would stall connected agents.
const HANDSHAKES_MAX: usize = 64;
/// Above this, an address must be validated by a Retry before a handshake begins.
const HANDSHAKES_UNVALIDATED_MAX: usize = 32;
/// Validated addresses that are waiting for a handshake or in one, so that a dead node's agents move over one by one instead of being
/// turned away into their back-off. Each holds a packet or two.
const WAITING_MAX: usize = 4096;
/// Shorter than an agent's handshake timeout: if more arrive than are admitted in this time, the rest retry after their back-off.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// A handshake that takes longer continues, but the next one gets its turn: a peer that stalls midway keeps no one out.
const TURN: Duration = Duration::from_secs(1);
/// Streams that one agent may open: control, and calls about sessions. QUIC allocates a table for all of them per agent.
const OPENED_BY_AGENT_MAX: u32 = 8;
/// Applies in both directions: to output that viewers do not read, and to input that runners do not read.
const CONNECTION_WINDOW_BYTES: u32 = window::of_connection(window::AGENT_STREAMS_MAX + OPENED_BY_AGENT_MAX);
/// Same as the agents': what Ethernet carries, in two probes.
const MTU_MAX: u16 = 1452;
const MTU_STEP: u16 = 126;
/// Estimate before the first measurement, same as the agents'. QUIC's default of 333 ms makes a lost handshake datagram cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Three keep-alives of the agent (15 s each) may be lost.
const IDLE_TIMEOUT_MS: u32 = 45_000;
/// How long closing connections may take to send their close frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where agents connect.
pub(crate) struct Link {
    endpoint: Endpoint,
    handshaker: Arc<Handshaker>,
    tasks: Tasks,
}

impl Link {
    /// Takes the bound socket over. `secret`: see [`reset::endpoint_config`].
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
        let endpoint = OwnThread::new()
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
        let places = HandshakeLimits {
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
        };
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = tls.changed() => self.reconfigure(tls.borrow_and_update().clone()),
                incoming = self.endpoint.accept() => match incoming {
                    Some(incoming) => self.admit(incoming, &places),
                    None => break,
                },
            }
        }
        // Links close on their own; this only stops new connections.
        self.endpoint.set_server_config(None);
        Ok(())
    }

    fn reconfigure(&self, tls: Arc<rustls::ServerConfig>) {
        match server_config(tls) {
            Ok(config) => self.endpoint.set_server_config(Some(config)),
            Err(error) => tracing::error!(%error, "the renewed certificate is not usable for agents"),
        }
    }

    fn admit(&self, incoming: Incoming, places: &HandshakeLimits) {
        let address = incoming.remote_address();
        let crowded = places.handshakes.available_permits() < HANDSHAKES_MAX - HANDSHAKES_UNVALIDATED_MAX;
        if crowded && !incoming.remote_address_validated() {
            // Fails only for validated addresses, which this one is not.
            incoming.retry().ok();
            return;
        }
        let Ok(waiting) = places.waiting.clone().try_acquire_owned() else {
            tracing::debug!(%address, "too many handshakes, agent refused for now");
            incoming.refuse();
            return;
        };
        let (handshaker, handshakes) = (self.handshaker.clone(), places.handshakes.clone());
        self.tasks.spawn_infallible(TaskKind::AgentLink, async move {
            let Ok(Ok(place)) = tokio::time::timeout(TURN_TIMEOUT, handshakes.acquire_owned()).await else {
                tracing::debug!(%address, "the handshake queue timed out, agent refused for now");
                incoming.refuse();
                return;
            };
            let connected = connect(incoming, address, place).await;
            drop(waiting);
            if let Some(quic) = connected {
                handshaker.greet(quic).await;
            }
        });
    }

    /// The endpoint, to wait for the last close frames at the end.
    pub(crate) fn farewell(&self) -> CloseWaiter {
        CloseWaiter { endpoint: self.endpoint.clone() }
    }
}

/// Limits on what new connections may hold.
struct HandshakeLimits {
    handshakes: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

/// Waits until agents have been told.
pub(crate) struct CloseWaiter {
    endpoint: Endpoint,
}

impl CloseWaiter {
    /// Closes what is left and gives the close frames a moment.
    pub(crate) async fn wait(&self) {
        self.endpoint.close(VarInt::from_u32(super::close::STOPPING), b"node stopping");
        tokio::time::timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await.ok();
    }
}

async fn connect(
    incoming: Incoming,
    address: SocketAddr,
    place: OwnedSemaphorePermit,
) -> Option<quinn::Connection> {
    let mut connecting =
        incoming.accept().map_err(|error| tracing::debug!(%address, %error, "agent not accepted")).ok()?;
    let in_turn = tokio::time::timeout(TURN, &mut connecting).await;
    drop(place);
    let connected = match in_turn {
        Err(_) => tokio::time::timeout(HANDSHAKE_TIMEOUT - TURN, connecting).await,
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
