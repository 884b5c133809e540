//! One connection to one node, up to its welcome.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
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
use stratavore_proto::frame::{self, FrameError, FrameReader};
use stratavore_proto::v1::agent_message::Message as Up;
use stratavore_proto::v1::node_message::Message as Down;
use stratavore_proto::{v1, window};
use stratavore_settings::chain;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::{info, warn};

use super::followed::{FollowedIncarnation, is_decision};
use crate::membership::{Gateway, Trust};
use crate::shell::Input;
use crate::streams::{PRIORITY_CONTROL, STREAMS_MAX};

/// An unresponsive port gives no error before the idle timeout. Other nodes are tried in parallel long before; this timeout is for a
/// node that must admit thousands of agents at once, and whose work on an abandoned handshake is lost.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);
/// Between the starts of two handshakes: many round trips, far less than the timeout of one to a dead node.
const HEAD_START: Duration = Duration::from_millis(400);
/// The gateway answers a hello after a commit, which may take an election.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// Sent by this side only; three get lost before the connection counts as dead.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Guess before the first measurement: a host and its cluster are near each other; wrong guesses cost one repeat.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Largest packet tried, which Ethernet carries, and the smallest step towards it: two probes. A search up to jumbo frames
/// takes nine of up to 9 KB each, from every agent of a node that has died, all at once.
const MTU_MAX: u16 = 1452;
const MTU_STEP: u16 = 126;

/// Refusal code from a later incarnation than the one this host follows.
const CODE_LATER: &str = "later_incarnation";

/// QUIC carries TLS alerts as the transport errors 0x100 to 0x1ff.
const CRYPTO_ERROR_FIRST: u64 = 0x100;

/// A connection whose gateway has welcomed this host.
pub(super) struct Welcomed {
    pub(super) node: u64,
    pub(super) endpoint: Endpoint,
    pub(super) connection: quinn::Connection,
    pub(super) send: SendStream,
    pub(super) reader: FrameReader<RecvStream>,
    pub(super) welcome: Box<v1::Welcome>,
    /// The number that the hello carried; names the link.
    pub(super) serial: u64,
    /// Messages that arrived after the welcome and have not been handled.
    pub(super) early: Vec<Down>,
}

/// Why there is no link to one node.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("the address cannot be resolved")]
    Resolve(#[source] std::io::Error),
    #[error("the name has no address")]
    NoAddress,
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
    #[error("no UDP socket")]
    Socket(#[source] std::io::Error),
    #[error("the address cannot be dialled")]
    Connect(#[from] quinn::ConnectError),
    #[error("no answer within {} s; is UDP to that port open?", HANDSHAKE_TIMEOUT.as_secs())]
    Silent,
    #[error("connected, but no welcome within {} s", WELCOME_TIMEOUT.as_secs())]
    NoWelcome,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the connection broke")]
    Connection(#[source] ConnectionError),
    #[error("the control stream failed")]
    Frame(#[from] FrameError),
    #[error("refused ({code}): {message}")]
    ByNode { code: String, message: String },
    #[error("not followed: {0}")]
    NotFollowed(String),
    #[error("ignored while nodes of the current incarnation may still be up: {0}")]
    Later(String),
    #[error("the agent cannot make its hello now")]
    NoHello,
}

impl From<ConnectionError> for DialError {
    fn from(error: ConnectionError) -> Self {
        refusal(&error).map_or_else(|| Self::Connection(error), Self::Refused)
    }
}

/// The node's TLS rejection, read from a connection's close. Our own rejection of the node is a transport error with its text.
pub(super) fn refusal(error: &ConnectionError) -> Option<Refusal> {
    let ConnectionError::ConnectionClosed(close) = error else { return None };
    let code = u64::from(close.error_code);
    let alert = code.checked_sub(CRYPTO_ERROR_FIRST).and_then(|alert| u8::try_from(alert).ok());
    alert.map(Refusal::from_alert)
}

/// The state that each dial needs, copied at its start.
#[derive(Debug, Clone)]
pub(super) struct Dialer {
    pub(super) credentials: Arc<Credentials>,
    pub(super) trust: Trust,
    pub(super) followed: FollowedIncarnation,
    pub(super) gso: bool,
    pub(super) inputs: mpsc::Sender<Input>,
}

/// A connection after its handshake; no hello has been sent yet.
struct Handshaken {
    node: Gateway,
    endpoint: Endpoint,
    connection: quinn::Connection,
}

impl Dialer {
    /// Tries the nodes in `order` until one welcomes this host; `None` when none does. Nodes of a later incarnation come last, and only
    /// when the followed incarnation is lost (P1). `greeting` is notified before a hello is sent: from then on older connections may be
    /// refused (P14).
    ///
    /// # Errors
    /// [`Refusal::Revoked`] when a node reports it and none welcomes this host: a later incarnation does not know the others' decisions.
    pub(super) async fn round(
        &self,
        order: Vec<Gateway>,
        greeting: &AtomicBool,
    ) -> Result<Option<Welcomed>, Revoked> {
        let mut seen = RoundFindings::default();
        let mut found = self.pass(order, self.trust.incarnation, greeting, &mut seen).await;
        if found.is_none() && !seen.later.is_empty() {
            if self.followed.is_lost() {
                let later = std::mem::take(&mut seen.later);
                found = self.pass(later, ANY_INCARNATION, greeting, &mut seen).await;
            } else {
                info!("only nodes of a later incarnation answer; waiting for those of the current one");
            }
        }
        if found.is_none() && seen.unknown {
            warn!(
                "no node that answers knows this host. If that stays so, the cluster was restored from a backup that is older \
                 than this host. Runners go on; stop this agent, run `stratavore-agent join --again` with a new token, and \
                 start it again"
            );
        }
        if found.is_none() && seen.revoked { Err(Revoked) } else { Ok(found) }
    }

    /// One pass over `order`, as a host that follows `follows`.
    async fn pass(
        &self,
        mut order: Vec<Gateway>,
        follows: u64,
        greeting: &AtomicBool,
        seen: &mut RoundFindings,
    ) -> Option<Welcomed> {
        while !order.is_empty() {
            let handshaken = self.first(&order, seen).await?;
            let node = handshaken.node.clone();
            order.retain(|other| other.id != node.id);
            let Gateway { id, quic } = &node;
            match self.greet(handshaken, follows, greeting).await {
                Ok(welcomed) => {
                    info!(node = id, address = quic, "welcomed");
                    return Some(welcomed);
                }
                Err(DialError::Refused(Refusal::Revoked)) => seen.revoked = true,
                Err(error) => {
                    seen.refused(&error);
                    warn!(node = id, address = quic, error = chain(&error), "no link");
                    match error {
                        DialError::Later(_) => seen.later.push(node),
                        DialError::ByNode { code, .. }
                            if follows != ANY_INCARNATION && is_decision(&code) =>
                        {
                            self.followed.has_answered();
                        }
                        _ => {}
                    }
                }
            }
        }
        None
    }

    /// The first node that completes a handshake. Dead nodes give no sign, so the next node is tried in parallel with a slow one;
    /// earlier nodes each have a head start.
    async fn first(&self, order: &[Gateway], seen: &mut RoundFindings) -> Option<Handshaken> {
        let mut waiting = order.iter();
        let mut racing = FuturesUnordered::new();
        racing.push(self.shake(waiting.next()?));
        loop {
            tokio::select! {
                Some((node, handshaken)) = racing.next() => match handshaken {
                    Ok(handshaken) => return Some(handshaken),
                    Err(error) => {
                        seen.refused(&error);
                        warn!(node = node.id, address = node.quic, error = chain(&error), "no link");
                        match waiting.next() {
                            Some(next) => racing.push(self.shake(next)),
                            None if racing.is_empty() => return None,
                            None => {}
                        }
                    }
                },
                () = tokio::time::sleep(HEAD_START), if waiting.len() > 0 => {
                    racing.extend(waiting.next().map(|next| self.shake(next)));
                }
            }
        }
    }

    async fn shake<'a>(&self, node: &'a Gateway) -> (&'a Gateway, Result<Handshaken, DialError>) {
        (node, self.shake_any(node).await)
    }

    async fn shake_any(&self, node: &Gateway) -> Result<Handshaken, DialError> {
        let mut last = DialError::NoAddress;
        for address in tokio::net::lookup_host(&node.quic).await.map_err(DialError::Resolve)? {
            match self.shake_address(node, address).await {
                // Nothing answered: the name may have an address of another family.
                Err(error @ (DialError::Silent | DialError::Connect(_) | DialError::Socket(_))) => {
                    last = error
                }
                decided => return decided,
            }
        }
        Err(last)
    }

    async fn shake_address(&self, node: &Gateway, address: SocketAddr) -> Result<Handshaken, DialError> {
        let endpoint = endpoint(address, &self.credentials, self.trust.keys(), self.gso)?;
        let connecting = endpoint.connect(address, tls::SERVER_NAME)?;
        let connection = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| DialError::Silent)??;
        Ok(Handshaken { node: node.clone(), endpoint, connection })
    }

    async fn greet(
        &self,
        handshaken: Handshaken,
        follows: u64,
        greeting: &AtomicBool,
    ) -> Result<Welcomed, DialError> {
        let Handshaken { node, endpoint, connection } = handshaken;
        greeting.store(true, Ordering::Relaxed);
        // Our side of the handshake is done; the node's first reply shows whether it accepts our certificate.
        let greeted = timeout(WELCOME_TIMEOUT, greet(&connection, &self.inputs, &self.trust, follows)).await;
        match greeted.unwrap_or(Err(DialError::NoWelcome)) {
            Ok((send, reader, welcome, serial)) => {
                let node = node.id;
                Ok(Welcomed { node, endpoint, connection, send, reader, welcome, serial, early: Vec::new() })
            }
            Err(error) => {
                // The close reason is more informative than a broken stream, and less than the node's own reply.
                let error = match (error, connection.close_reason()) {
                    (told @ (DialError::Later(_) | DialError::ByNode { .. } | DialError::Refused(_)), _) => {
                        told
                    }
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

/// A host that follows this accepts any incarnation that it finds, except an older one.
const ANY_INCARNATION: u64 = 0;

/// What a round found besides a welcome.
#[derive(Default)]
struct RoundFindings {
    /// Nodes of a later incarnation than the one that is followed.
    later: Vec<Gateway>,
    /// Some node says that this host was removed.
    revoked: bool,
    /// Some node does not know this host's key.
    unknown: bool,
}

impl RoundFindings {
    fn refused(&mut self, error: &DialError) {
        self.revoked |= matches!(error, DialError::Refused(Refusal::Revoked));
        self.unknown |= matches!(error, DialError::Refused(Refusal::UnknownKey));
    }
}

type Greeted = (SendStream, FrameReader<RecvStream>, Box<v1::Welcome>, u64);

async fn greet(
    connection: &quinn::Connection,
    inputs: &mpsc::Sender<Input>,
    trust: &Trust,
    follows: u64,
) -> Result<Greeted, DialError> {
    let hello = ask(inputs, Input::Hello).await.ok_or(DialError::NoHello)?;
    let hello = v1::Hello { follows, ..hello };
    let serial = hello.connection;
    let (mut send, recv) = connection.open_bi().await?;
    let _closed = send.set_priority(PRIORITY_CONTROL);
    frame::write(&mut send, &v1::AgentMessage { message: Some(Up::Hello(hello)) }).await?;
    let mut reader = FrameReader::new(recv);
    let answer = reader.next::<v1::NodeMessage>().await?.ok_or(FrameError::Truncated)?;
    match answer.message {
        // A node of the first release does not check the incarnation.
        Some(Down::Welcome(welcome)) if follows != ANY_INCARNATION && welcome.incarnation > follows => {
            Err(DialError::Later(format!("it is at incarnation {}", welcome.incarnation)))
        }
        Some(Down::Welcome(welcome)) => {
            let welcome = Box::new(welcome);
            trust.check_incarnation(&welcome).map_err(DialError::NotFollowed)?;
            let check =
                ask(inputs, |reply| Input::Check(welcome.clone(), reply)).await.ok_or(DialError::NoHello)?;
            check.map_err(DialError::NotFollowed)?;
            Ok((send, reader, welcome, serial))
        }
        Some(Down::Refused(refused)) if refused.code == CODE_LATER => Err(DialError::Later(refused.message)),
        Some(Down::Refused(refused)) => {
            let error = DialError::ByNode { code: refused.code.clone(), message: refused.message.clone() };
            let _ended = inputs.send(Input::Message(serial, Down::Refused(refused))).await;
            Err(error)
        }
        Some(Down::Removed(_)) => Err(DialError::Refused(Refusal::Revoked)),
        _ => Err(DialError::ByNode {
            code: "protocol".into(),
            message: "the first answer is no welcome".into(),
        }),
    }
}

/// Asks the shell; `None` when it does not answer.
pub(super) async fn ask<T>(
    inputs: &mpsc::Sender<Input>,
    input: impl FnOnce(oneshot::Sender<T>) -> Input,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    inputs.send(input(reply)).await.ok()?;
    answer.await.ok()
}

/// A fresh socket per connection follows changes of the host's own addresses.
fn endpoint(
    remote: SocketAddr,
    credentials: &Credentials,
    trusted: Option<Vec<SpkiHash>>,
    gso: bool,
) -> Result<Endpoint, DialError> {
    let setup = |error: &dyn std::error::Error| DialError::Tls(error.to_string());
    let config = tls::quic_client(credentials, trusted).map_err(|error| setup(&error))?;
    let crypto = QuicClientConfig::try_from(config).map_err(|error| setup(&error))?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    client.transport_config(Arc::new(transport(gso)));
    let local: SocketAddr = match remote {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let mut endpoint = Endpoint::client(local).map_err(DialError::Socket)?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

fn transport(gso: bool) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX).minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .enable_segmentation_offload(gso)
        // quinn returns credit for closed streams to the peer only in batches of an eighth.
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX as u32 * 5 / 4))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(window::STREAM_BYTES))
        .receive_window(VarInt::from_u32(window::of_connection(window::AGENT_STREAMS_MAX)))
        .send_window(window::of_connection(window::AGENT_STREAMS_MAX).into())
        .datagram_receive_buffer_size(None);
    transport
}
