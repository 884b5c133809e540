//! Handles a new QUIC connection from a host agent. The agent sends a `Hello` message, which this node checks and commits to the
//! Raft log. The node then either refuses the agent or serves the connection until it ends. An accepted connection is called the
//! host's *link*.
//!
//! Committing the hello determines the host epoch, which can span several links.

use stratavore_model::{Actor, Epoch, HostId, NodeId, ObservedKey};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::{self, NodeMessage, agent_message};
use stratavore_proto::{AGENT_PROTOCOL_MAX, AGENT_PROTOCOL_MIN};
use stratavore_raft::{Handle, ProposeError};

use crate::convert::id;
use crate::health::quarantine::Quarantine;
use crate::health::recorded_metrics::EventMetrics;
use crate::hosts::dispatch::DispatchHandle;
use crate::hub::Hub;
use crate::identity::admission::{Connections, Peer};
use crate::identity::issuer::Issuer;
use crate::limits::LINKS_MAX;
use crate::link::control::{AcceptedAgent, AgentLink, MessageHandlers};
use crate::link::hello::{
    Refusal, already_started_runners, check_cluster, check_release, hello_entry, interpret_hello_reply,
};
use crate::link::ingest::IngestHandle;
use crate::link::renewals::RenewalHandle;
use crate::link::{HELLO_TIMEOUT, close};
use crate::tasks::{TaskKind, Tasks};

/// The size limit for the agent's version string and the host's boot id, which are both stored in the replicated state. The
/// limit is generous: a typical version has 5 characters, and a boot id has 36.
const TEXT_BYTES_MAX: usize = 128;

/// The parts of the node that are needed to accept and serve an agent.
pub(crate) struct Handshaker {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The links of this node, by host.
    pub(crate) hub: Hub,
    /// All open connections of this node. They are tracked so that a host, node or user can be disconnected when it is removed.
    pub(crate) connections: Connections,
    /// The handle of the task that tells hosts which runners to run. That task is notified when a link opens or closes.
    pub(crate) dispatch: DispatchHandle,
    /// Receives the agents' reports about their runners.
    pub(crate) ingest: IngestHandle,
    /// Forwards lease renewals, the agents' periodic signs of life, to the leader.
    pub(crate) renewals: RenewalHandle,
    /// Issues certificates.
    pub(crate) issuer: Issuer,
    /// Counters and histograms for the metrics.
    pub(crate) counted: EventMetrics,
    /// This node's store for the transcripts and files of coding-agent sessions.
    pub(crate) sessions: crate::sessions::Sessions,
    pub(crate) tasks: Tasks,
    /// Tracks whether this node's replicated state differs from that of most nodes. While it differs, this node refuses all agents.
    pub(crate) quarantine: Quarantine,
}

impl Handshaker {
    /// Performs the handshake and, if it succeeds, serves the agent until the connection ends.
    pub(crate) async fn serve_connection(&self, quic: quinn::Connection) {
        let address = quic.remote_address();
        let Some(peer) = identify_peer(&quic) else {
            quic.close(close::REFUSED.into(), b"no identity");
            return;
        };
        // Registering fails if this node has too many open connections.
        let Some(registration) = self.connections.register(Some(&peer)) else {
            quic.close(close::REFUSED.into(), b"the node has too many connections");
            return;
        };
        let Ok(Ok((send, recv))) = tokio::time::timeout(HELLO_TIMEOUT, quic.accept_bi()).await else {
            tracing::debug!(%address, "agent opened no control stream");
            quic.close(close::PROTOCOL.into(), b"no control stream");
            return;
        };
        let (mut send, mut reader) = (send, FrameReader::new(recv));
        // The future is boxed so that its memory is freed after the handshake. Unboxed, it would enlarge this task for as long
        // as the agent stays connected.
        match Box::pin(self.accept_hello(&peer, &quic, &mut reader)).await {
            Ok(accepted) => {
                let handlers = MessageHandlers {
                    ingest: self.ingest.clone(),
                    renewals: self.renewals.clone(),
                    issuer: self.issuer.clone(),
                    metrics: self.counted.clone(),
                };
                // The agent's requests to the session store get their own task, so that lease renewals do not wait behind a
                // large upload.
                self.tasks.spawn_infallible(
                    TaskKind::Sessions,
                    self.sessions.clone().serve(accepted.host, quic.clone()),
                );
                let link = AgentLink { quic, send, reader, accepted, registration, hub: self.hub.clone() };
                link.run(&self.dispatch, handlers, self.tasks.cancellation_token()).await;
            }
            Err(refusal) => {
                tracing::info!(%address, peer = %peer.actor, %refusal, "agent refused");
                send_refusal(&mut send, &quic, refusal).await;
            }
        }
    }

    async fn accept_hello(
        &self,
        peer: &Peer,
        quic: &quinn::Connection,
        reader: &mut FrameReader<quinn::RecvStream>,
    ) -> Result<AcceptedAgent, Refusal> {
        let Actor::Host(host) = peer.actor else {
            return Err(Refusal::with_code("identity", format!("{} is not a host", peer.actor)));
        };
        let hello = read_hello(reader).await?;
        self.validate_hello(host, &hello)?;
        // The agent lists the runners that it has already started, so that it is not told to start them again.
        let already_started = already_started_runners(&hello);
        // The agent numbers its connections in increasing order.
        let connection_number = hello.connection;
        tracing::debug!(%host, connection = connection_number, address = %quic.remote_address(), "hello");
        let (host_epoch, acknowledged) = self.commit_hello(host, hello).await?;
        Ok(AcceptedAgent {
            host,
            peer: peer.clone(),
            connection: connection_number,
            host_epoch,
            known_starts: already_started,
            acknowledged,
        })
    }

    /// Performs the checks that this node can do locally, before the hello goes into the Raft log.
    fn validate_hello(&self, host: HostId, hello: &v1::Hello) -> Result<(), Refusal> {
        if hello.host_id != host.as_str() {
            return Err(Refusal::with_code("identity", "the hello and the certificate name different hosts"));
        }
        if hello.protocol_min > AGENT_PROTOCOL_MAX || hello.protocol_max < AGENT_PROTOCOL_MIN {
            return Err(Refusal::with_code("protocol", describe_protocol_mismatch(hello)));
        }
        if hello.boot_id.is_empty()
            || hello.boot_id.len() > TEXT_BYTES_MAX
            || hello.version.len() > TEXT_BYTES_MAX
        {
            return Err(Refusal::with_code(
                "protocol",
                "the boot id is empty or too long, or the version is too long",
            ));
        }
        check_release(hello)?;
        self.quarantine.check_can_serve().map_err(|why| Refusal::with_code("unavailable", why))?;
        if self.hub.len() >= LINKS_MAX {
            return Err(Refusal::with_code("busy", format!("this node serves {LINKS_MAX} agents already")));
        }
        // The agent must belong to this cluster, and not to an earlier or later restored copy of it.
        self.raft.read(|state| check_cluster(state, hello))?;
        self.sessions
            .gate
            .admit_host()
            .map_err(|shut| Refusal::with_code("unavailable", shut.with_next_step()))
    }

    /// Commits the hello, which describes the host and reports the state of all its runners. Returns the host epoch (rule P3 in
    /// docs/internals/protocol.md) and the ids of the runner reports that are now committed.
    async fn commit_hello(
        &self,
        host: HostId,
        hello: v1::Hello,
    ) -> Result<(Epoch, Vec<ObservedKey>), Refusal> {
        // The newest Raft log position that the agent has seen in a message from the cluster.
        let seen = hello.seen.map(id::epoch_from_proto);
        let entry = hello_entry(host, self.node, hello, id::now());
        let applied = self.raft.propose(entry).await.map_err(|error| refusal_for_propose_error(&error))?;
        // Everything committed before the hello has a lower index than the hello. If the agent has seen a
        // higher index, this cluster has lost committed entries.
        if let Some(seen) = seen.filter(|seen| seen.index > applied.index) {
            let (incarnation, name) = self.raft.read(|state| {
                let name = state.host(host).map_or_else(|| host.to_string(), |host| host.name.to_string());
                (state.incarnation(), name)
            });
            // Losing entries is expected in a restore from a backup. But each restore increases the cluster's incarnation. If the
            // incarnation is unchanged, there was no restore: the nodes were started from old copies of their data directories.
            // This node then raises an alarm. The alarm's advice depends on the number of Raft voters.
            if seen.incarnation == incarnation {
                let voters = self.raft.membership().voters().count();
                self.quarantine.raise_old_data_alarm(&name, seen.index, applied.index, voters);
            }
        }
        self.raft.read(|state| interpret_hello_reply(state, host, applied.reply))
    }
}

/// Reads the peer's identity from its certificate, which the TLS handshake has already checked against the
/// registered keys.
fn identify_peer(quic: &quinn::Connection) -> Option<Peer> {
    let chain = quic.peer_identity()?.downcast::<Vec<rustls_pki_types::CertificateDer<'static>>>().ok()?;
    Peer::from_certificates(&chain)
}

async fn read_hello(reader: &mut FrameReader<quinn::RecvStream>) -> Result<v1::Hello, Refusal> {
    let first = tokio::time::timeout(HELLO_TIMEOUT, reader.next::<v1::AgentMessage>()).await;
    match first {
        Ok(Ok(Some(v1::AgentMessage { message: Some(agent_message::Message::Hello(hello)) }))) => Ok(hello),
        Ok(Ok(_)) => Err(Refusal::with_code("protocol", "the first frame must be a hello")),
        Ok(Err(error)) => {
            Err(Refusal::with_code("protocol", format!("the first frame cannot be read: {error}")))
        }
        Err(_) => Err(Refusal::Silent("no hello in time".to_owned())),
    }
}

fn describe_protocol_mismatch(hello: &v1::Hello) -> String {
    format!(
        "this node speaks agent protocol {AGENT_PROTOCOL_MIN} to {AGENT_PROTOCOL_MAX}, the agent {} to {}: upgrade the older one",
        hello.protocol_min, hello.protocol_max
    )
}

fn refusal_for_propose_error(error: &ProposeError) -> Refusal {
    match error {
        ProposeError::TooLarge { .. } => {
            Refusal::with_code("protocol", "the hello is too large for one Raft log entry")
        }
        ProposeError::NotLeader { .. }
        | ProposeError::Unknown(_)
        | ProposeError::Stopped(_)
        | ProposeError::Refused(_) => Refusal::with_code("unavailable", error.to_string()),
    }
}

/// Sends the refusal to the agent and closes the connection.
async fn send_refusal(send: &mut quinn::SendStream, quic: &quinn::Connection, refusal: Refusal) {
    let code = if matches!(refusal, Refusal::Removed) { close::REMOVED } else { close::REFUSED };
    // `into_message` returns `Err` for `Refusal::Silent`. In that case the connection is closed without sending a message
    // first.
    let message = match refusal.into_message() {
        Ok(message) => message,
        Err(reason) => {
            quic.close(close::REFUSED.into(), reason.as_bytes());
            return;
        }
    };
    let sending = async {
        if frame::write(send, &NodeMessage { message: Some(message) }).await.is_ok() && send.finish().is_ok()
        {
            send.stopped().await.ok();
        }
    };
    tokio::time::timeout(super::CLOSE_TIMEOUT, sending).await.ok();
    quic.close(code.into(), b"refused");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size limit of the task that serves one agent. A node runs thousands of these tasks.
    const TASK_BYTES_MAX: usize = 3072;

    /// Returns the size of the future that the given async function returns, without calling the function.
    fn size_of_future<'a, F: Future>(_: impl FnOnce(&'a Handshaker, quinn::Connection) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn the_task_that_serves_an_agent_is_small() {
        let bytes = size_of_future(Handshaker::serve_connection);
        assert!(
            bytes <= TASK_BYTES_MAX,
            "the future has {bytes} bytes; box the futures that are rarely needed"
        );
    }
}
