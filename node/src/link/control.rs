//! Serves the control stream of a host agent. This QUIC stream carries the node's instructions, the agent's signs of life, and
//! its reports about its runners.
//!
//! This code takes over after the agent's first message, the *hello*, has been committed to the Raft log, and runs until the
//! connection ends. Such an established connection is called a *link*, and the `Hub` is this node's table of links.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use stratavore_model::{Epoch, HostId, ObservedKey, RunnerId};
use stratavore_proto::frame::{self, FrameError, FrameReader};
use stratavore_proto::v1::{self, AgentMessage, NodeMessage, agent_message, node_message};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::health::recorded_metrics::EventMetrics;
use crate::hosts::dispatch::{DispatchHandle, NewLink};
use crate::hub::{CloseReason, Frame, Hub, LinkHandle};
use crate::identity::admission::{ConnectionGuard, Peer};
use crate::identity::issuer::Issuer;
use crate::link::ingest::IngestHandle;
use crate::link::renewals::RenewalHandle;
use crate::link::{CLOSE_TIMEOUT, close};

/// QUIC sends control frames before terminal data on the same connection.
const CONTROL_PRIORITY: i32 = 10;

/// The most queued frames that are combined into one write.
const WRITE_BATCH: usize = 64;

/// An agent whose hello has been committed.
pub(crate) struct AcceptedAgent {
    pub(crate) host: HostId,
    /// The identity and key in the agent's certificate.
    pub(crate) peer: Peer,
    /// The number that the agent gave this connection. A connection with a higher number replaces one with a lower number.
    pub(crate) connection: u64,
    /// Identifies the host's current period in the cluster. A new period begins when the host connects after a reboot, after the
    /// cluster gave up on it for being silent, or after the cluster was recovered. An ordinary reconnect keeps the value.
    pub(crate) host_epoch: Epoch,
    /// The runners that the hello listed, with their epochs. The agent already knows about these starts, so the node does not
    /// resend the details that are needed to start these runners.
    pub(crate) known_starts: BTreeSet<(RunnerId, Epoch)>,
    /// The runner reports in the hello that are now committed.
    pub(crate) acknowledged: Vec<ObservedKey>,
}

/// The parts of the node that handle messages from agents.
pub(crate) struct MessageHandlers {
    /// Takes the agents' reports about their runners, and commits them.
    pub(crate) ingest: IngestHandle,
    /// Passes the agents' signs of life, which are called *renewals*, to the Raft leader.
    pub(crate) renewals: RenewalHandle,
    /// Issues new certificates to agents whose certificates will soon expire.
    pub(crate) issuer: Issuer,
    pub(crate) metrics: EventMetrics,
}

/// An established connection to an agent, ready to be served.
pub(crate) struct AgentLink {
    pub(crate) quic: quinn::Connection,
    pub(crate) send: quinn::SendStream,
    pub(crate) reader: FrameReader<quinn::RecvStream>,
    pub(crate) accepted: AcceptedAgent,
    /// Provides a cancellation token that is cancelled when the host is removed from the cluster.
    pub(crate) registration: ConnectionGuard,
    pub(crate) hub: Hub,
}

/// Data that is constant for one connection of an agent.
struct AgentIdentity {
    /// The hash of the public key with which the agent authenticated.
    key_hash: [u8; 32],
    host_epoch: Epoch,
}

/// Why a link ended.
enum LinkEnd {
    /// This node closed the link.
    ClosedByNode(CloseReason),
    /// The agent closed the link, or the connection broke.
    Disconnected(String),
    /// The agent violated the protocol.
    ProtocolViolation(String),
}

impl AgentLink {
    /// Serves the agent until either side ends the link. `dispatch` is a handle to the task that sends instructions to agents.
    pub(crate) async fn run(
        self,
        dispatch: &DispatchHandle,
        handlers: MessageHandlers,
        stop: &CancellationToken,
    ) {
        let Self { quic, send, mut reader, accepted, registration, hub } = self;
        let (handle, queue) = hub.create_link(accepted.host, accepted.connection, quic.clone());
        if !hub.register(&handle) {
            quic.close(close::REPLACED.into(), b"a newer connection of this host is open");
            return;
        }
        send.set_priority(CONTROL_PRIORITY).ok();
        let host = accepted.host;
        let connected = NewLink {
            link: handle.clone(),
            host_epoch: accepted.host_epoch,
            known_starts: accepted.known_starts,
            committed_reports: accepted.acknowledged,
        };
        dispatch.register_link(connected).await;
        tracing::info!(%host, address = %quic.remote_address(), "agent connected");
        let agent = AgentIdentity { key_hash: accepted.peer.spki, host_epoch: accepted.host_epoch };
        let mut writer = Writer { send, queue, bytes: BytesMut::new() };
        let end = tokio::select! {
            end = read_loop(&mut reader, &handle, &agent, &handlers) => end,
            end = writer.run() => end,
            reason = handle.close_requested() => LinkEnd::ClosedByNode(reason),
            () = registration.cancellation_token().cancelled() => LinkEnd::ClosedByNode(CloseReason::Removed),
            () = stop.cancelled() => LinkEnd::ClosedByNode(CloseReason::Stopping),
        };
        // Remove the link from the hub first, so that other tasks stop queueing frames for it.
        hub.unregister(&handle);
        dispatch.unregister_link(&handle).await;
        Box::pin(close_connection(&quic, &mut writer, end, host)).await;
    }
}

async fn read_loop(
    reader: &mut FrameReader<quinn::RecvStream>,
    handle: &LinkHandle,
    agent: &AgentIdentity,
    handlers: &MessageHandlers,
) -> LinkEnd {
    loop {
        let message = match reader.next::<AgentMessage>().await {
            Ok(Some(AgentMessage { message: Some(message) })) => message,
            // A newer agent's message that this version does not know.
            Ok(Some(AgentMessage { message: None })) => continue,
            Ok(None) => return LinkEnd::Disconnected("agent closed the control stream".to_owned()),
            Err(FrameError::Io(error)) => return LinkEnd::Disconnected(error.to_string()),
            Err(FrameError::Truncated) => {
                return LinkEnd::Disconnected("connection ended inside a frame".to_owned());
            }
            Err(error) => return LinkEnd::ProtocolViolation(error.to_string()),
        };
        match message {
            agent_message::Message::Hello(_) => return LinkEnd::ProtocolViolation("second hello".to_owned()),
            agent_message::Message::Renewal(renewal) => handlers.renewals.submit(handle, renewal),
            // Reports about runners.
            agent_message::Message::Observed(observed) => {
                handlers.ingest.submit(handle, agent.host_epoch, observed).await
            }
            // The agent asks to renew its certificate; this is unrelated to `Renewal` above. The future is boxed because it is
            // large but is needed only once every few weeks. Unboxed, it would enlarge the task of every link.
            agent_message::Message::Certificate(request) => {
                Box::pin(handlers.issuer.answer_certificate_request(handle, agent.key_hash, request)).await;
            }
            // A periodic report of the host's load. The metrics call it a heartbeat.
            agent_message::Message::Load(load) => {
                handlers.metrics.record_heartbeat(Duration::from_micros(load.last_rtt_us));
                handle.store_load_report(load);
            }
        }
    }
}

/// Writes frames to the agent. `run` can be cancelled when only part of a frame has been written. The unwritten part then stays in
/// `bytes`, so that `finish` can complete the frame.
struct Writer {
    send: quinn::SendStream,
    queue: mpsc::Receiver<Frame>,
    bytes: BytesMut,
}

impl Writer {
    /// Writes queued frames until the link ends. Cancel-safe.
    async fn run(&mut self) -> LinkEnd {
        let mut batch = Vec::new();
        loop {
            if self.queue.recv_many(&mut batch, WRITE_BATCH).await == 0 {
                return LinkEnd::ClosedByNode(CloseReason::Stopping);
            }
            if let Err(end) = self.encode(&mut batch) {
                return end;
            }
            if let Err(end) = self.flush().await {
                return end;
            }
            // Free the buffer so that idle links use little memory. Otherwise each would keep the kilobytes that were needed for
            // the reply to its hello.
            self.bytes = BytesMut::new();
        }
    }

    fn encode(&mut self, batch: &mut Vec<Frame>) -> Result<(), LinkEnd> {
        for message in batch.drain(..) {
            frame::encode(&*message, &mut self.bytes)
                .map_err(|error| LinkEnd::ProtocolViolation(error.to_string()))?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LinkEnd> {
        while !self.bytes.is_empty() {
            let written = self
                .send
                .write(&self.bytes)
                .await
                .map_err(|error| LinkEnd::Disconnected(error.to_string()))?;
            self.bytes.advance(written);
        }
        Ok(())
    }

    /// Writes all queued frames, then `last`, and ends the stream.
    async fn finish(&mut self, last: Option<node_message::Message>) {
        let mut batch = Vec::new();
        while let Ok(message) = self.queue.try_recv() {
            batch.push(message);
        }
        batch.extend(last.map(|message| Box::new(NodeMessage { message: Some(message) })));
        if self.encode(&mut batch).is_ok() && self.flush().await.is_ok() && self.send.finish().is_ok() {
            self.send.stopped().await.ok();
        }
    }
}

/// Closes the connection. If this node ended the link, it first sends the agent the reason.
async fn close_connection(quic: &quinn::Connection, writer: &mut Writer, end: LinkEnd, host: HostId) {
    let (code, last_message) = match end {
        LinkEnd::Disconnected(reason) => {
            tracing::info!(%host, %reason, "agent gone");
            quic.close(close::ENDED.into(), b"");
            return;
        }
        LinkEnd::ProtocolViolation(reason) => {
            tracing::warn!(%host, %reason, "agent broke the protocol, its connection is closed");
            quic.close(close::PROTOCOL.into(), reason.as_bytes());
            return;
        }
        LinkEnd::ClosedByNode(reason) => close_notice(reason),
    };
    tracing::info!(%host, code, "this node is closing the agent's connection");
    tokio::time::timeout(CLOSE_TIMEOUT, writer.finish(last_message)).await.ok();
    quic.close(code.into(), b"");
}

/// The QUIC close code and the final message for each reason to close a link.
fn close_notice(close_reason: CloseReason) -> (u32, Option<node_message::Message>) {
    let go_away = |code: &str, reason: &str| {
        let (reason, code) = (reason.to_owned(), code.to_owned());
        Some(node_message::Message::GoAway(v1::GoAway { reason, code }))
    };
    match close_reason {
        CloseReason::Removed => {
            let reason = "the host was removed from the cluster".to_owned();
            (close::REMOVED, Some(node_message::Message::Removed(v1::Removed { reason })))
        }
        CloseReason::Replaced => {
            (close::REPLACED, go_away("replaced", "a newer connection of this host is open"))
        }
        CloseReason::Stopping => (close::STOPPING, go_away("stopping", "the node stops")),
        // A quarantined node must copy the majority's state.
        CloseReason::Quarantined => (close::STOPPING, go_away("stopping", "the node rebuilds its state")),
        CloseReason::ReportFailed => {
            (close::ENDED, go_away("unreported", "a report could not be committed, connect again"))
        }
        CloseReason::TooSlow => (close::TOO_SLOW, None),
    }
}
