//! Establishes a *link*, a QUIC connection from this host agent to a node of the cluster. After the TLS handshake the agent sends
//! a *hello* message, and the node accepts it with a *welcome*. The agent numbers its hellos with a rising *connection number*.
//! Once the cluster has accepted a hello, it refuses the host's connections with lower numbers.
//!
//! After a restore or a forced recovery, nodes of the old incarnation might still be running. A host *follows* (obeys) one
//! incarnation, and switches to a later one only when no node of the followed incarnation has answered for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, ConnectionError, Endpoint, MtuDiscoveryConfig, RecvStream, SendStream, TransportConfig,
    VarInt,
};
use stratavore_certs::tls::{self, Refusal};
use stratavore_certs::{Credentials, SpkiHash};
use stratavore_proto::datagrams::Transport;
use stratavore_proto::frame::{self, FrameError, FrameReader};
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;
use stratavore_proto::{v1, window};
use stratavore_settings::format_error_chain;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::{info, warn};

use super::followed::{FollowedIncarnation, proves_quorum};
use super::reach::{Reached, reach};
use super::route::Routes;
use crate::data_dir::membership::{Gateway, TrustBundle};
use crate::event_loop::Input;
use crate::streams::{PRIORITY_CONTROL, STREAMS_MAX};

/// The time limit of a handshake. Without it, dialling a dead UDP port would fail only at the idle timeout. The limit is long
/// because a node might have to admit thousands of agents at once, and every handshake that an agent abandons wastes work of that
/// node. The agent does not wait this long before it dials other nodes in parallel.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);
/// The delay before the next node is dialled in parallel: many round trips, but far less than [`HANDSHAKE_TIMEOUT`].
const HEAD_START: Duration = Duration::from_millis(400);
/// How long to wait for the welcome. The node sends it only after a Raft commit, which might have to wait for an election.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval of keep-alive packets, which only the agent sends. Three must be lost before the idle timeout ends the
/// connection.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// The round-trip time that is assumed before the first measurement. Hosts are usually near their cluster, and a wrong guess
/// costs one retransmission.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// The largest packet size that MTU discovery tries, which is the most that fits into an Ethernet frame. A search up to jumbo
/// frames would take nine probes of up to 9 KB, and when a node dies, all its agents would send those probes at once.
const MTU_MAX: u16 = 1452;
/// The smallest step of MTU discovery. It is chosen so that the search up to [`MTU_MAX`] takes two probes.
const MTU_STEP: u16 = 126;

/// The code with which a node of a later incarnation refuses this host.
const CODE_LATER_INCARNATION: &str = "later_incarnation";

/// QUIC carries TLS alerts as the transport errors 0x100 to 0x1ff.
const CRYPTO_ERROR_FIRST: u64 = 0x100;

/// A connection whose gateway has welcomed this host.
pub(super) struct Welcomed {
    /// The gateway's node id.
    pub(super) node: u64,
    pub(super) endpoint: Endpoint,
    pub(super) connection: quinn::Connection,
    /// `send` and `reader` are the two directions of the control stream, on which the hello and the welcome were exchanged.
    pub(super) send: SendStream,
    pub(super) reader: FrameReader<RecvStream>,
    pub(super) welcome: Box<v1::Welcome>,
    /// The connection number of the hello, which identifies the link.
    pub(super) connection_number: u64,
    /// Empty at first. During a failover, the agent tests this connection before it gives up its old link. Messages that are read
    /// during the test are kept here, and are handled after the switch.
    pub(super) pending_messages: Vec<FromNode>,
}

/// Why there is no link to one node.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("the address cannot be resolved")]
    Resolve(#[source] std::io::Error),
    #[error("the node's DNS name resolves to no address")]
    NoAddress,
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
    #[error("a UDP socket cannot be opened")]
    Socket(#[source] std::io::Error),
    #[error("the address cannot be dialled")]
    Connect(#[from] quinn::ConnectError),
    #[error("no answer within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Tcp(std::io::Error),
    #[error("the node does not run, or its port is closed to this host; over UDP: {udp}; over TCP: {tcp}")]
    Unreachable { udp: String, tcp: String },
    #[error("connected, but no welcome within {} s", WELCOME_TIMEOUT.as_secs())]
    NoWelcome,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the connection broke")]
    Connection(#[source] ConnectionError),
    #[error("the control stream failed")]
    Frame(#[from] FrameError),
    #[error("refused ({code}): {message}")]
    RefusedByNode { code: String, message: String },
    #[error("this host rejects the node's welcome: {0}")]
    WelcomeRejected(String),
    #[error("this node is ignored while nodes of the followed incarnation might still be up: {0}")]
    LaterIncarnation(String),
    #[error("the agent cannot prepare its hello message yet")]
    NoHello,
}

impl DialError {
    /// Whether an attempt over UDP has failed without a word from the node, so that another way to it might work.
    pub(super) fn is_silence(&self) -> bool {
        matches!(
            self,
            Self::Resolve(_) | Self::NoAddress | Self::Socket(_) | Self::Connect(_) | Self::Timeout
        )
    }
}

impl From<ConnectionError> for DialError {
    fn from(error: ConnectionError) -> Self {
        tls_refusal(&error).map_or_else(|| Self::Connection(error), Self::Refused)
    }
}

/// The TLS alert with which the node closed the connection, if any. If this agent rejected the node instead, the error is a
/// transport error and this returns `None`.
pub(super) fn tls_refusal(error: &ConnectionError) -> Option<Refusal> {
    let ConnectionError::ConnectionClosed(close) = error else { return None };
    let code = u64::from(close.error_code);
    let alert = code.checked_sub(CRYPTO_ERROR_FIRST).and_then(|alert| u8::try_from(alert).ok());
    alert.map(Refusal::from_alert)
}

/// Dials nodes. It holds a copy of the host's credentials and settings.
#[derive(Debug, Clone)]
pub(super) struct Dialer {
    pub(super) credentials: Arc<Credentials>,
    /// Which node keys this host accepts, and which incarnation it follows.
    pub(super) trust: TrustBundle,
    pub(super) other_addresses: Vec<Gateway>,
    /// Tracks how long the nodes of the followed incarnation have not answered.
    pub(super) followed: FollowedIncarnation,
    /// Whether to use UDP generic segmentation offload.
    pub(super) gso: bool,
    pub(super) routes: Routes,
    /// The input queue of the event loop, the task that supervises the runners. The event loop composes the hello and checks the
    /// welcome.
    pub(super) event_loop_inputs: mpsc::Sender<Input>,
}

/// A connection after its handshake; no hello has been sent yet.
struct Handshaken {
    node: Gateway,
    reached: Reached,
}

impl Dialer {
    /// Tries the nodes in `order` until one welcomes this host; `None` when none does. Nodes of a later incarnation are tried
    /// last, and only when the followed incarnation no longer answers (rule P1 in docs/internals/protocol.md).
    ///
    /// `hello_sent` is set just before a hello is sent. From then on the cluster might refuse this host's older link, so a
    /// caller that still has such a link must replace it (rule P14).
    ///
    /// # Errors
    /// [`Revoked`] when some node says that this host was removed from the cluster, and no other node welcomes it. The other
    /// nodes are still tried, because the node that says so might belong to another incarnation.
    pub(super) async fn dial_round(
        &self,
        order: Vec<Gateway>,
        hello_sent: &AtomicBool,
    ) -> Result<Option<Welcomed>, Revoked> {
        let mut findings = RoundFindings::default();
        let mut welcomed = self.try_nodes(order, self.trust.incarnation, hello_sent, &mut findings).await;
        if welcomed.is_none() && !findings.later_nodes.is_empty() {
            if self.followed.has_timed_out() {
                let later_nodes = std::mem::take(&mut findings.later_nodes);
                welcomed = self.try_nodes(later_nodes, ANY_INCARNATION, hello_sent, &mut findings).await;
            } else {
                info!(
                    "only nodes of a later incarnation answer; waiting for nodes of the followed incarnation"
                );
            }
        }
        if welcomed.is_none() && findings.key_unknown {
            warn!(
                "no node that answers knows this host. If this persists, the cluster was restored from a backup that is older \
                 than this host. Runners keep running; stop this agent, run `stratavore-agent join --again` with a new \
                 join token, and start it again"
            );
        }
        if welcomed.is_none() && findings.revoked { Err(Revoked) } else { Ok(welcomed) }
    }

    /// Tries each node in `order` once. The hello tells the node that this host follows the incarnation `follows`.
    async fn try_nodes(
        &self,
        mut order: Vec<Gateway>,
        follows: u64,
        hello_sent: &AtomicBool,
        findings: &mut RoundFindings,
    ) -> Option<Welcomed> {
        while !order.is_empty() {
            let handshaken = self.first_handshake(&order, findings).await?;
            let (node, transport) = (handshaken.node.clone(), handshaken.reached.transport);
            order.retain(|other| other.id != node.id);
            let Gateway { id, quic } = &node;
            match self.exchange_hello(handshaken, follows, hello_sent).await {
                Ok(welcomed) => {
                    info!(node = id, address = quic, transport = transport.as_str(), "welcomed");
                    return Some(welcomed);
                }
                Err(DialError::Refused(Refusal::Revoked)) => findings.revoked = true,
                Err(error) => {
                    findings.record_error(&error);
                    warn!(node = id, address = quic, error = format_error_chain(&error), "no link");
                    match error {
                        DialError::LaterIncarnation(_) => findings.later_nodes.push(node),
                        // A refusal that needed a Raft quorum shows that the followed incarnation is still serving.
                        DialError::RefusedByNode { code, .. }
                            if follows != ANY_INCARNATION && proves_quorum(&code) =>
                        {
                            self.followed.record_answer();
                        }
                        _ => {}
                    }
                }
            }
        }
        None
    }

    /// The first node that completes a handshake. A dead node sends no error, so after [`HEAD_START`] the next node is dialled in
    /// parallel.
    async fn first_handshake(&self, order: &[Gateway], findings: &mut RoundFindings) -> Option<Handshaken> {
        let mut undialled = order.iter();
        let mut racing = FuturesUnordered::new();
        racing.push(self.handshake(undialled.next()?));
        loop {
            tokio::select! {
                Some((node, handshaken)) = racing.next() => match handshaken {
                    Ok(handshaken) => return Some(handshaken),
                    Err(error) => {
                        findings.record_error(&error);
                        warn!(node = node.id, address = node.quic, error = format_error_chain(&error), "no link");
                        match undialled.next() {
                            Some(next) => racing.push(self.handshake(next)),
                            None if racing.is_empty() => return None,
                            None => {}
                        }
                    }
                },
                () = tokio::time::sleep(HEAD_START), if undialled.len() > 0 => {
                    racing.extend(undialled.next().map(|next| self.handshake(next)));
                }
            }
        }
    }

    async fn handshake<'a>(&self, node: &'a Gateway) -> (&'a Gateway, Result<Handshaken, DialError>) {
        (node, self.handshake_any_way(node).await)
    }

    async fn handshake_any_way(&self, node: &Gateway) -> Result<Handshaken, DialError> {
        let config = client_config(&self.credentials, self.trust.keys(), self.gso)?;
        let reached = reach(&node.quic, &config, &self.routes).await?;
        Ok(Handshaken { node: node.clone(), reached })
    }

    async fn exchange_hello(
        &self,
        handshaken: Handshaken,
        follows: u64,
        hello_sent: &AtomicBool,
    ) -> Result<Welcomed, DialError> {
        let Handshaken { node, reached: Reached { endpoint, connection, transport } } = handshaken;
        hello_sent.store(true, Ordering::Relaxed);
        // Our side of the handshake is done; the node's first reply shows whether it accepts our certificate.
        let exchanged = timeout(
            WELCOME_TIMEOUT,
            request_welcome(&connection, &self.event_loop_inputs, &self.trust, follows, transport),
        )
        .await;
        match exchanged.unwrap_or(Err(DialError::NoWelcome)) {
            Ok((send, reader, welcome, connection_number)) => {
                let node = node.id;
                Ok(Welcomed {
                    node,
                    endpoint,
                    connection,
                    send,
                    reader,
                    welcome,
                    connection_number,
                    pending_messages: Vec::new(),
                })
            }
            Err(error) => {
                // Report the most informative error: the node's own reply, else the reason for the close, else the stream's
                // error.
                let error = match (error, connection.close_reason()) {
                    (
                        node_reply @ (DialError::LaterIncarnation(_)
                        | DialError::RefusedByNode { .. }
                        | DialError::Refused(_)),
                        _,
                    ) => node_reply,
                    (_, Some(reason)) => reason.into(),
                    (error, None) => error,
                };
                connection.close(VarInt::from_u32(0), b"no welcome");
                Err(error)
            }
        }
    }
}

/// The cluster removed this host.
#[derive(Debug)]
pub(super) struct Revoked;

/// Sent as the hello's `follows` in place of an incarnation number. It lets a node of any incarnation accept the hello.
const ANY_INCARNATION: u64 = 0;

/// What one round of dialling has learnt from the nodes that did not welcome this host.
#[derive(Default)]
struct RoundFindings {
    /// Nodes of a later incarnation than the one that is followed.
    later_nodes: Vec<Gateway>,
    /// Some node says that this host was removed.
    revoked: bool,
    /// Some node does not know this host's key.
    key_unknown: bool,
}

impl RoundFindings {
    fn record_error(&mut self, error: &DialError) {
        self.revoked |= matches!(error, DialError::Refused(Refusal::Revoked));
        self.key_unknown |= matches!(error, DialError::Refused(Refusal::UnknownKey));
    }
}

/// The two directions of the control stream, the welcome, and the hello's connection number.
type HelloResult = (SendStream, FrameReader<RecvStream>, Box<v1::Welcome>, u64);

/// Opens the control stream, sends the hello, and reads and checks the answer.
async fn request_welcome(
    connection: &quinn::Connection,
    inputs: &mpsc::Sender<Input>,
    trust: &TrustBundle,
    follows: u64,
    transport: Transport,
) -> Result<HelloResult, DialError> {
    let hello = query_event_loop(inputs, Input::Hello).await.ok_or(DialError::NoHello)?;
    let mut hello = v1::Hello { follows, ..hello };
    // Features are replicated with every hello, so each node can show the transport.
    if let Some(facts) = &mut hello.facts {
        facts.features.extend(transport.feature().map(str::to_owned));
    }
    let connection_number = hello.connection;
    let (mut send, recv) = connection.open_bi().await?;
    send.set_priority(PRIORITY_CONTROL).ok();
    frame::write(&mut send, &v1::AgentMessage { message: Some(ToNode::Hello(hello)) }).await?;
    let mut reader = FrameReader::new(recv);
    let answer = reader.next::<v1::NodeMessage>().await?.ok_or(FrameError::Truncated)?;
    match answer.message {
        Some(FromNode::Welcome(welcome)) => {
            let welcome = Box::new(welcome);
            // Restoring one backup twice creates two clusters with the same incarnation. This host belongs to only one of them,
            // and rejects the nodes of the other.
            trust.check_incarnation(&welcome).map_err(DialError::WelcomeRejected)?;
            let check = query_event_loop(inputs, |reply| Input::CheckWelcome(welcome.clone(), reply))
                .await
                .ok_or(DialError::NoHello)?;
            check.map_err(DialError::WelcomeRejected)?;
            Ok((send, reader, welcome, connection_number))
        }
        Some(FromNode::Refused(refused)) if refused.code == CODE_LATER_INCARNATION => {
            Err(DialError::LaterIncarnation(refused.message))
        }
        Some(FromNode::Refused(refused)) => {
            let error =
                DialError::RefusedByNode { code: refused.code.clone(), message: refused.message.clone() };
            // The event loop must see the refusal too. The event loop might have to kill runners, or to use a higher connection number.
            inputs.send(Input::Message(connection_number, FromNode::Refused(refused))).await.ok();
            Err(error)
        }
        Some(FromNode::Removed(_)) => Err(DialError::Refused(Refusal::Revoked)),
        _ => Err(DialError::RefusedByNode {
            code: "protocol".into(),
            message: "the first answer is not a welcome message".into(),
        }),
    }
}

/// Sends a request to the event loop, the task that supervises the runners, and awaits its reply; `None` when there is no reply.
pub(super) async fn query_event_loop<T>(
    inputs: &mpsc::Sender<Input>,
    input: impl FnOnce(oneshot::Sender<T>) -> Input,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    inputs.send(input(reply)).await.ok()?;
    answer.await.ok()
}

fn client_config(
    credentials: &Credentials,
    trusted: Option<Vec<SpkiHash>>,
    gso: bool,
) -> Result<ClientConfig, DialError> {
    let tls_error = |error: &dyn std::error::Error| DialError::Tls(error.to_string());
    let config = tls::quic_client(credentials, trusted).map_err(|error| tls_error(&error))?;
    let crypto = QuicClientConfig::try_from(config).map_err(|error| tls_error(&error))?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    client.transport_config(Arc::new(transport_config(gso)));
    Ok(client)
}

fn transport_config(gso: bool) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX).minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .enable_segmentation_offload(gso)
        // The node opens streams for terminals and requests, and the agent serves `STREAMS_MAX` of them at once. The limit is a
        // quarter higher, because quinn frees the slots of closed streams only in batches, each an eighth of the limit.
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX as u32 * 5 / 4))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(window::STREAM_BYTES))
        .receive_window(VarInt::from_u32(window::connection_bytes(window::AGENT_STREAMS_MAX)))
        .send_window(window::connection_bytes(window::AGENT_STREAMS_MAX).into())
        .datagram_receive_buffer_size(None);
    transport
}
