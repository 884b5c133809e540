//! An established *link*: the QUIC connection from this agent to a node, its *gateway*. One task reads the control stream, one writes
//! it, and one accepts the streams that the gateway opens. Most incoming messages go to the *shell*, the task that supervises the
//! runners.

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

use super::dial::{Welcomed, refusal};
use super::liveness::{LivenessProbe, Written};
use crate::sessions::Sessions;
use crate::shell::Input;
use crate::streams;
use stratavore_certs::tls::Refusal;

/// The most frames queued for writing. The shell builds a report only when the queue has capacity, so a longer queue would only make
/// reports stale.
const OUTBOX_MAX: usize = 8;

/// The most certificate responses queued; the agent sends one request at a time.
const CERTIFICATES_MAX: usize = 1;

/// The most queued updates of the list of trusted nodes; they are rare.
const TRUST_UPDATES_MAX: usize = 4;

/// How long process exit waits for the connection to close.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(300);

/// The QUIC application error codes with which the agent closes a connection.
const CLOSE_BYE: u32 = 0;
const CLOSE_BAD_FRAME: u32 = 1;

/// Why a link ended.
#[derive(Debug)]
pub(super) enum End {
    /// The node says that this host's key was removed (rule P18 in docs/protocol.md).
    Revoked,
    Broken(String),
}

/// One link; dropping it closes the connection.
#[derive(Debug)]
pub(super) struct LiveLink {
    /// The serial number of the connection, by which the shell tells links apart.
    pub(super) id: u64,
    /// The id of the gateway.
    pub(super) node: u64,
    /// When the link was established.
    pub(super) since: Instant,
    pub(super) outbox: mpsc::Sender<v1::AgentMessage>,
    pub(super) certificates: mpsc::Receiver<v1::CertificateResponse>,
    /// Updates of the list of trusted nodes.
    pub(super) trust: mpsc::Receiver<v1::TrustUpdate>,
    /// Updated whenever the node answers a lease renewal. The value is how long a host without runners may pause its renewals, in ms.
    pub(super) granted: watch::Receiver<u32>,
    /// What has been written to the node, for the [`LivenessProbe`].
    written: watch::Receiver<Written>,
    connection: quinn::Connection,
    endpoint: Endpoint,
    _tasks: JoinSet<()>,
}

impl LiveLink {
    /// Tells the shell that the link is up, and only then starts the tasks, so that the shell gets no message of an unknown link.
    pub(super) async fn start(
        welcomed: Welcomed,
        inputs: mpsc::Sender<Input>,
        sessions: Arc<Sessions>,
    ) -> Self {
        let Welcomed { node, endpoint, connection, send, reader, welcome, serial, early } = welcomed;
        let (outbox, outgoing) = mpsc::channel(OUTBOX_MAX);
        let (certificate, certificates) = mpsc::channel(CERTIFICATES_MAX);
        let (trust_updates, trust) = mpsc::channel(TRUST_UPDATES_MAX);
        let (grants, granted) = watch::channel(0);
        let (writes, written) = watch::channel(Written::default());
        let _shell_ended = inputs.send(Input::LinkUp { serial, welcome, sender: outbox.clone() }).await;
        let mut tasks = JoinSet::new();
        tasks.spawn(write(send, outgoing, connection.clone(), writes));
        let sinks =
            Sinks { serial, inputs, certificate, trust_updates, grants, connection: connection.clone() };
        tasks.spawn(sinks.read(reader, early));
        sessions.set_connection(connection.clone());
        tasks.spawn(streams::accept(connection.clone(), sessions));
        Self {
            id: serial,
            node,
            since: Instant::now(),
            outbox,
            certificates,
            trust,
            granted,
            written,
            connection,
            endpoint,
            _tasks: tasks,
        }
    }

    /// Waits for the connection's end. Cancel-safe.
    pub(super) fn ended(&self) -> impl Future<Output = End> + use<> {
        let connection = self.connection.clone();
        async move {
            let error = connection.closed().await;
            match refusal(&error) {
                Some(Refusal::Revoked) => End::Revoked,
                Some(other) => End::Broken(other.to_string()),
                None => End::Broken(reason(&error)),
            }
        }
    }
}

impl LiveLink {
    /// The probe that distinguishes a running node from a dead one.
    pub(super) fn liveness(&self) -> LivenessProbe {
        LivenessProbe::new(self.connection.clone(), self.written.clone())
    }

    /// Sends the close notice and waits briefly for it to go out, so that the gateway knows immediately.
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

fn reason(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) if !close.reason.is_empty() => {
            format!("closed by the node: {}", String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::LocallyClosed => "closed by this agent".into(),
        other => other.to_string(),
    }
}

/// Writes the queued messages to the control stream, and publishes its progress in `writes`.
async fn write(
    mut send: SendStream,
    mut outgoing: mpsc::Receiver<v1::AgentMessage>,
    connection: quinn::Connection,
    writes: watch::Sender<Written>,
) {
    while let Some(message) = outgoing.recv().await {
        let received = connection.stats().udp_rx.datagrams;
        if let Err(error) = frame::write(&mut send, &message).await {
            if connection.close_reason().is_none() {
                warn!(%error, "the control stream cannot be written");
                connection.close(VarInt::from_u32(CLOSE_BAD_FRAME), b"the control stream failed");
            }
            return;
        }
        writes.send_modify(|written| *written = Written { frames: written.frames + 1, received });
    }
}

/// Where the messages of one link go.
struct Sinks {
    /// The link's id.
    serial: u64,
    /// The shell's queue.
    inputs: mpsc::Sender<Input>,
    certificate: mpsc::Sender<v1::CertificateResponse>,
    trust_updates: mpsc::Sender<v1::TrustUpdate>,
    /// Feeds [`LiveLink::granted`].
    grants: watch::Sender<u32>,
    connection: quinn::Connection,
}

impl Sinks {
    /// Dispatches the `early` messages, which arrived while the link was being tested, then reads until the link ends.
    async fn read(self, mut reader: FrameReader<RecvStream>, early: Vec<FromNode>) {
        for message in early {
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
                // This fails if the queue is full, that is, for a response that nobody has asked for.
                let _unasked = self.certificate.try_send(response);
                true
            }
            FromNode::Trust(update) => self.trust_updates.send(update).await.is_ok(),
            // A refusal ends this link; the agent must connect again.
            message @ FromNode::Refused(_) => {
                let _shell_ended = self.inputs.send(Input::Message(self.serial, message)).await;
                self.connection.close(VarInt::from_u32(CLOSE_BYE), b"refused");
                false
            }
            message => {
                if let FromNode::Grant(grant) = &message {
                    self.grants.send_replace(grant.idle_renew_ms);
                }
                self.inputs.send(Input::Message(self.serial, message)).await.is_ok()
            }
        }
    }
}
