//! The QUIC endpoint to which host agents connect: its transport settings and its accept loop. The loop limits concurrent
//! handshakes, so that a flood of new connections cannot starve the agents that are already connected.
//!
//! There are two quinn endpoints with the same settings: one on the UDP socket, and one on the TCP streams of `tcp`.

use std::convert::Infallible;
use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, Incoming, MtuDiscoveryConfig, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use stratavore_proto::window;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::exit::{Code, Failure};
use crate::link::driver::DriverThreadRuntime;
use crate::link::handshake::Handshaker;
use crate::link::reset;
use crate::link::tcp::Streams;
use crate::listen::bounds::HANDSHAKE_TIMEOUT;
use crate::tasks::{TaskKind, Tasks};

/// The most handshakes in progress at once. quinn processes a connection's first packet under the endpoint's lock, so too many
/// handshakes would stall the connected agents.
const HANDSHAKES_MAX: usize = 64;
/// With more handshakes than this in progress, a client must first prove its address by answering a QUIC
/// Retry packet.
const HANDSHAKES_UNVALIDATED_MAX: usize = 32;
/// The most pending connections: those that are queued for a handshake or are performing it. When another node dies, all its
/// agents reconnect at once. The limit is high, so that they can queue here instead of being refused and backing off. A queued
/// connection takes little memory: a packet or two.
const PENDING_MAX: usize = 4096;
/// The longest time that a connection stays queued. The connection is then refused, and the agent retries after its back-off.
/// This limit is shorter than the agent's handshake timeout, so that the agent is still waiting when the refusal is sent.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one handshake counts against `HANDSHAKES_MAX`. A slower handshake continues but no longer counts, so that a stalled
/// client cannot block others.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);
/// The initial limit on the streams that one host agent can open. The agent needs one stream for its control messages, and one
/// for each call that it makes to the node about a coding agent's session. The node raises the limit at the first such call. The
/// limit starts low because quinn preallocates a table of this size per connection.
const INITIAL_STREAM_LIMIT: u32 = 8;
/// The flow control window of a connection: the sum of its streams' windows. Besides the streams that the agent opens, the node
/// may open up to `AGENT_STREAMS_MAX` of its own, for requests and for the terminals of the commands on the host.
///
/// As the receive window, this value limits the terminal output that users have not read yet. As the send window, it limits the
/// input that the commands have not read yet.
const CONNECTION_WINDOW_BYTES: u32 =
    window::connection_bytes(window::AGENT_STREAMS_MAX + INITIAL_STREAM_LIMIT);
/// The largest UDP payload that Ethernet carries. Agents use the same value.
const MTU_MAX: u16 = 1452;
/// The smallest step of MTU discovery, chosen so that two probes reach `MTU_MAX`. Agents use the same value.
const MTU_STEP: u16 = 126;
/// The round-trip time assumed before the first measurement; agents use the same value. With QUIC's default of 333 ms, a lost
/// handshake datagram would be resent only after a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Three times the agent's keep-alive interval of 15 s.
const IDLE_TIMEOUT_MS: u32 = 45_000;
/// How long shutdown waits for the connections to send their close frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The endpoint that accepts agents' connections.
pub(crate) struct AgentEndpoint {
    endpoint: Endpoint,
    /// The endpoint on `streams`.
    tcp_endpoint: Endpoint,
    streams: Arc<Streams>,
    /// Takes over each connection once its QUIC handshake is complete.
    handshaker: Arc<Handshaker>,
    tasks: Tasks,
}

impl AgentEndpoint {
    /// Creates the endpoint on a bound socket. `secret` yields the key for QUIC's stateless resets, with which a restarted node
    /// tells agents that their old connections are gone; see [`reset::endpoint_config`].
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
        let cannot_open = |error: std::io::Error| Failure::generic("cannot open the QUIC endpoint", &error);
        let streams = Arc::new(Streams::new(socket.local_addr().map_err(cannot_open)?));
        // With the same key, this endpoint would hand out valid resets for the connections of the other one.
        let tcp_config = reset::endpoint_config(&[secret, b"tcp".as_slice()].concat());
        let tcp_endpoint = Endpoint::new_with_abstract_socket(
            tcp_config,
            Some(without_migration(config.clone())),
            streams.socket.clone(),
            Arc::new(TokioRuntime),
        )
        .map_err(cannot_open)?;
        let open =
            |runtime| Endpoint::new(reset::endpoint_config(secret), Some(config), socket, Arc::new(runtime));
        // This runtime reads the socket on a dedicated thread, so that handshakes cannot delay the reading.
        let endpoint = DriverThreadRuntime::new().and_then(open).map_err(cannot_open)?;
        Ok(Self { endpoint, tcp_endpoint, streams, handshaker: Arc::new(handshaker), tasks })
    }

    /// Starts accepting agents. When `tls` changes, new connections use the new certificate.
    pub(crate) fn start(self, tls: watch::Receiver<Arc<rustls::ServerConfig>>) {
        let tasks = self.tasks.clone();
        tasks.spawn_infallible(TaskKind::Accept, Arc::clone(&self.streams).listen(tasks.clone()));
        tasks.spawn(TaskKind::AcceptAgents, async move { self.run(tls).await });
    }

    async fn run(self, mut tls: watch::Receiver<Arc<rustls::ServerConfig>>) -> Result<(), Infallible> {
        let stop = self.tasks.cancellation_token().clone();
        let limits = HandshakeLimits {
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            pending: Arc::new(Semaphore::new(PENDING_MAX)),
        };
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = tls.changed() => self.reconfigure(tls.borrow_and_update().clone()),
                incoming = self.endpoint.accept() => match incoming {
                    Some(incoming) => self.admit(incoming, &limits),
                    None => break,
                },
                incoming = self.tcp_endpoint.accept() => match incoming {
                    Some(incoming) => self.admit_over_tcp(incoming, &limits),
                    None => break,
                },
            }
        }
        // Refuse new connections. The tasks of open connections watch `stop` themselves.
        self.endpoint.set_server_config(None);
        self.tcp_endpoint.set_server_config(None);
        Ok(())
    }

    fn reconfigure(&self, tls: Arc<rustls::ServerConfig>) {
        match server_config(tls) {
            Ok(config) => {
                self.tcp_endpoint.set_server_config(Some(without_migration(config.clone())));
                self.endpoint.set_server_config(Some(config));
            }
            Err(error) => tracing::error!(%error, "the renewed certificate is not usable for agents"),
        }
    }

    fn admit(&self, incoming: Incoming, limits: &HandshakeLimits) {
        let address = incoming.remote_address();
        let is_busy = limits.handshakes.available_permits() < HANDSHAKES_MAX - HANDSHAKES_UNVALIDATED_MAX;
        if is_busy && !incoming.remote_address_validated() {
            // `retry` fails only if the address is already validated, so it cannot fail here.
            incoming.retry().ok();
            return;
        }
        let Ok(pending_permit) = limits.pending.clone().try_acquire_owned() else {
            tracing::debug!(%address, "too many handshakes, agent refused for now");
            incoming.refuse();
            return;
        };
        let (handshaker, handshakes) = (self.handshaker.clone(), limits.handshakes.clone());
        self.tasks.spawn_infallible(TaskKind::AgentLink, async move {
            let connected = handshake_in_turn(incoming, handshakes).await;
            drop(pending_permit);
            if let Some(quic) = connected {
                handshaker.serve_connection(quic).await;
            }
        });
    }

    /// TCP has proved the address already, and the slots of unauthenticated streams limit the pending connections.
    fn admit_over_tcp(&self, incoming: Incoming, limits: &HandshakeLimits) {
        let Some(stream) = self.streams.claim(incoming.remote_address()) else { return incoming.ignore() };
        let (handshaker, handshakes) = (self.handshaker.clone(), limits.handshakes.clone());
        self.tasks.spawn_infallible(TaskKind::AgentLink, async move {
            // An agent closes the stream when its attempt over UDP succeeds, so a busy node saves this handshake.
            let connected = tokio::select! {
                connected = handshake_in_turn(incoming, handshakes) => connected,
                () = stream.ended() => None,
            };
            let Some(quic) = connected else { return };
            stream.mark_authenticated();
            let mut serving = pin!(handshaker.serve_connection(quic.clone()));
            tokio::select! {
                () = &mut serving => return,
                () = stream.ended() => quic.close(super::close::ENDED.into(), b"the TCP stream ended"),
            }
            serving.await;
        });
    }

    /// Returns a handle with which to close the endpoint at shutdown.
    pub(crate) fn closer(&self) -> EndpointCloser {
        EndpointCloser { endpoints: [self.endpoint.clone(), self.tcp_endpoint.clone()] }
    }
}

/// The semaphores that limit the number of new connections.
struct HandshakeLimits {
    /// One permit for each handshake in progress.
    handshakes: Arc<Semaphore>,
    /// One permit for each connection that is queued for a handshake or is performing it.
    pending: Arc<Semaphore>,
}

/// Closes the endpoint at shutdown, and waits until the agents have been notified.
pub(crate) struct EndpointCloser {
    endpoints: [Endpoint; 2],
}

impl EndpointCloser {
    /// Closes all remaining connections and waits up to `CLOSE_TIMEOUT` for that to finish.
    pub(crate) async fn close_and_wait(&self) {
        for endpoint in &self.endpoints {
            endpoint.close(VarInt::from_u32(super::close::STOPPING), b"node stopping");
        }
        let [udp, tcp] = &self.endpoints;
        tokio::time::timeout(CLOSE_TIMEOUT, futures::future::join(udp.wait_idle(), tcp.wait_idle()))
            .await
            .ok();
    }
}

/// Queues for one of the `handshakes` permits, and then performs the handshake.
async fn handshake_in_turn(incoming: Incoming, handshakes: Arc<Semaphore>) -> Option<quinn::Connection> {
    let address = incoming.remote_address();
    let Ok(Ok(permit)) = tokio::time::timeout(QUEUE_TIMEOUT, handshakes.acquire_owned()).await else {
        tracing::debug!(%address, "the handshake queue timed out, agent refused for now");
        incoming.refuse();
        return None;
    };
    perform_handshake(incoming, address, permit).await
}

/// Performs the QUIC handshake. Releases `permit` when the handshake ends or after `PERMIT_HOLD_MAX`, whichever comes first.
async fn perform_handshake(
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
        Failure::from_message(Code::Generic, format!("the TLS configuration does not suit QUIC: {error}"), "")
    })?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport()));
    Ok(config)
}

/// Keeps each connection on the stream on which it has authenticated.
fn without_migration(mut config: ServerConfig) -> ServerConfig {
    config.migration(false);
    config
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX).minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(INITIAL_STREAM_LIMIT))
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
