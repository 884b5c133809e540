//! An established *link*: the QUIC connection from this host agent to its gateway.
//!
//! One QUIC stream, the *control stream*, carries the messages between the agent and the gateway. One task reads that stream, one
//! writes it, and one accepts the additional streams that the gateway opens. Most incoming messages go to the event loop, the
//! agent's task that supervises the runners.

use std::sync::Arc;
use std::time::Duration;

use quinn::{ConnectionError, Endpoint, RecvStream, SendStream, VarInt};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::dial::{Welcomed, tls_refusal};
use super::liveness::{LivenessProbe, WriteCounters};
use crate::event_loop::Input;
use crate::sessions::Sessions;
use crate::streams;
use stratavore_certs::tls::Refusal;

/// The capacity of the queue of outgoing messages. The event loop builds a report about the runners only when the queue has room, so a
/// longer queue would only make the reports stale.
const OUTBOX_MAX: usize = 8;

/// The capacity of the queue of certificate responses. The agent requests only one certificate at a time.
const CERTIFICATES_MAX: usize = 1;

/// The capacity of the queue of updates to the list of trusted nodes. Such updates are rare.
const TRUST_UPDATES_MAX: usize = 4;

/// How long the agent waits for the connection to close before it exits.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(300);

/// The QUIC application error codes with which the agent closes a connection.
const CLOSE_BYE: u32 = 0;
const CLOSE_BAD_FRAME: u32 = 1;

/// Why a link ended.
#[derive(Debug)]
pub(super) enum LinkEnd {
    /// The node says that this host's public key was removed from the cluster (rule P18 in docs/internals/protocol.md).
    Revoked,
    Broken(String),
}

/// One link; dropping it closes the connection.
#[derive(Debug)]
pub(super) struct LiveLink {
    /// The serial number of the connection, by which the event loop tells links apart.
    pub(super) serial: u64,
    /// The id of the gateway.
    pub(super) node: u64,
    /// When the link was established.
    pub(super) since: Instant,
    pub(super) outbox: mpsc::Sender<v1::AgentMessage>,
    pub(super) certificates: mpsc::Receiver<v1::CertificateResponse>,
    /// Updates of the list of trusted nodes.
    pub(super) trust: mpsc::Receiver<v1::TrustUpdate>,
    /// A host shows that it is alive by renewing its *lease*, and each renewal is answered with a *grant*. This value comes from
    /// the newest grant. It says how long a host without runners may wait before its next renewal.
    pub(super) idle_renew_ms: watch::Receiver<u32>,
    /// The progress of the writing task, which the [`LivenessProbe`] reads.
    written: watch::Receiver<WriteCounters>,
    connection: quinn::Connection,
    endpoint: Endpoint,
    _tasks: JoinSet<()>,
}

impl LiveLink {
    /// Tells the event loop that the link is up, and only then starts the tasks, so that the event loop never gets a message from an
    /// unknown link. `welcomed` is a connection that the gateway has accepted with a `welcome` message. `inputs` is the event loop's
    /// queue. `sessions`, the manager of this host's coding-agent sessions, will call the cluster over this link.
    pub(super) async fn start(
        welcomed: Welcomed,
        inputs: mpsc::Sender<Input>,
        sessions: Arc<Sessions>,
    ) -> Self {
        let Welcomed {
            node,
            endpoint,
            connection,
            send,
            reader,
            welcome,
            connection_number: serial,
            pending_messages,
        } = welcomed;
        let (outbox, outgoing) = mpsc::channel(OUTBOX_MAX);
        let (certificate_sender, certificates) = mpsc::channel(CERTIFICATES_MAX);
        let (trust_sender, trust) = mpsc::channel(TRUST_UPDATES_MAX);
        let (idle_renew_sender, idle_renew_ms) = watch::channel(0);
        let (written_sender, written) = watch::channel(WriteCounters::default());
        let _event_loop_ended = inputs.send(Input::LinkUp { serial, welcome, sender: outbox.clone() }).await;
        let mut tasks = JoinSet::new();
        tasks.spawn(write_messages(send, outgoing, connection.clone(), written_sender));
        let sinks = Sinks {
            serial,
            inputs,
            certificate_sender,
            trust_sender,
            idle_renew_sender,
            connection: connection.clone(),
        };
        tasks.spawn(sinks.read_messages(reader, pending_messages));
        sessions.set_connection(connection.clone());
        tasks.spawn(streams::accept(connection.clone(), sessions));
        Self {
            serial,
            node,
            since: Instant::now(),
            outbox,
            certificates,
            trust,
            idle_renew_ms,
            written,
            connection,
            endpoint,
            _tasks: tasks,
        }
    }

    /// Waits for the connection's end. Cancel-safe.
    pub(super) fn ended(&self) -> impl Future<Output = LinkEnd> + use<> {
        let connection = self.connection.clone();
        async move {
            let error = connection.closed().await;
            match tls_refusal(&error) {
                Some(Refusal::Revoked) => LinkEnd::Revoked,
                Some(other) => LinkEnd::Broken(other.to_string()),
                None => LinkEnd::Broken(describe_close(&error)),
            }
        }
    }
}

impl LiveLink {
    /// The probe that distinguishes a running node from a dead one.
    pub(super) fn liveness_probe(&self) -> LivenessProbe {
        LivenessProbe::new(self.connection.clone(), self.written.clone())
    }

    /// Closes the connection, and waits briefly for QUIC's close frame to be sent, so that the gateway notices at once.
    pub(super) async fn close(self) {
        let endpoint = self.endpoint.clone();
        drop(self);
        let _timed_out = tokio::time::timeout(GOODBYE_TIMEOUT, endpoint.wait_idle()).await;
    }
}

impl Drop for LiveLink {
    fn drop(&mut self) {
        self.connection.close(VarInt::from_u32(CLOSE_BYE), b"bye");
    }
}

fn describe_close(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) if !close.reason.is_empty() => {
            format!("closed by the node: {}", String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::LocallyClosed => "closed by this agent".into(),
        other => other.to_string(),
    }
}

/// Writes the queued messages to the control stream, and publishes its progress through `written_sender`.
async fn write_messages(
    mut send: SendStream,
    mut outgoing: mpsc::Receiver<v1::AgentMessage>,
    connection: quinn::Connection,
    written_sender: watch::Sender<WriteCounters>,
) {
    while let Some(message) = outgoing.recv().await {
        // The liveness probe takes any datagram that arrives after this point as a sign that the gateway is alive.
        let received = connection.stats().udp_rx.datagrams;
        if let Err(error) = frame::write(&mut send, &message).await {
            if connection.close_reason().is_none() {
                warn!(%error, "the control stream cannot be written");
                connection.close(VarInt::from_u32(CLOSE_BAD_FRAME), b"the control stream failed");
            }
            return;
        }
        written_sender.send_modify(|written| {
            *written = WriteCounters { frames: written.frames + 1, datagrams_before_write: received }
        });
    }
}

/// Where the messages of one link go.
struct Sinks {
    /// The serial number of the link's connection.
    serial: u64,
    /// The event loop's queue.
    inputs: mpsc::Sender<Input>,
    certificate_sender: mpsc::Sender<v1::CertificateResponse>,
    trust_sender: mpsc::Sender<v1::TrustUpdate>,
    /// Feeds [`LiveLink::idle_renew_ms`].
    idle_renew_sender: watch::Sender<u32>,
    connection: quinn::Connection,
}

impl Sinks {
    /// Dispatches `pending_messages`, which were read from the connection before [`LiveLink::start`] was called. Then reads and
    /// dispatches messages until the link ends.
    async fn read_messages(self, mut reader: FrameReader<RecvStream>, pending_messages: Vec<FromNode>) {
        for message in pending_messages {
            if !self.dispatch(message).await {
                return;
            }
        }
        let connection = &self.connection;
        loop {
            let message = match reader.next::<v1::NodeMessage>().await {
                Ok(Some(message)) => message.message,
                Ok(None) => {
                    return connection.close(VarInt::from_u32(CLOSE_BYE), b"the control stream ended");
                }
                Err(error) => {
                    if connection.close_reason().is_none() {
                        warn!(%error, "the gateway sent an invalid frame; the connection is closed");
                        connection.close(VarInt::from_u32(CLOSE_BAD_FRAME), error.to_string().as_bytes());
                    }
                    return;
                }
            };
            match message {
                Some(message) => {
                    if !self.dispatch(message).await {
                        return;
                    }
                }
                None => warn!(
                    "the gateway sent a message that this version does not know; is this agent older than the nodes?"
                ),
            }
        }
    }

    /// Passes one message to its receiver. Returns false when reading must stop.
    async fn dispatch(&self, message: FromNode) -> bool {
        match message {
            FromNode::Certificate(response) => {
                // `try_send` fails if the queue is full. The agent makes one request at a time, so a response that does not fit
                // was not requested.
                let _unasked = self.certificate_sender.try_send(response);
                true
            }
            FromNode::Trust(update) => self.trust_sender.send(update).await.is_ok(),
            // The node no longer accepts this link, so the agent must connect again.
            message @ FromNode::Refused(_) => {
                let _event_loop_ended = self.inputs.send(Input::Message(self.serial, message)).await;
                self.connection.close(VarInt::from_u32(CLOSE_BYE), b"refused");
                false
            }
            message => {
                if let FromNode::Grant(grant) = &message {
                    self.idle_renew_sender.send_replace(grant.idle_renew_ms);
                }
                self.inputs.send(Input::Message(self.serial, message)).await.is_ok()
            }
        }
    }
}
