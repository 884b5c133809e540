//! Handles a new QUIC connection from an agent. The agent sends a `Hello`; this node checks it, commits it to
//! the Raft log, and then either refuses the agent or serves the connection as that host's *link* until it
//! ends.
//!
//! Committing the hello gives the host its *host epoch*, which identifies one admission of that host to the cluster.

use stratavore_model::{Actor, Epoch, HostId, NodeId, ObservedKey};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::{self, NodeMessage, agent_message};
use stratavore_proto::{AGENT_PROTOCOL_MAX, AGENT_PROTOCOL_MIN};
use stratavore_raft::{Handle, ProposeError};

use crate::convert::id;
use crate::health::counted::EventMetrics;
use crate::health::quarantine::Quarantine;
use crate::hosts::dispatch::DispatchHandle;
use crate::identity::admission::{Connections, Peer};
use crate::link::certificate::Issuer;
use crate::link::control::{AcceptedAgent, AgentLink, Upstream};
use crate::link::hello::{Refusal, check_cluster, hello_entry, known_starts, outcome};
use crate::link::hub::Hub;
use crate::link::ingest::IngestHandle;
use crate::link::{HELLO_TIMEOUT, LINKS_MAX, close};
use crate::peer::renewals::RenewalHandle;
use crate::server::tasks::{TaskKind, Tasks};

/// The longest version string or boot id that is stored in the replicated state. Real ones have 5 and 36
/// characters.
const TEXT_BYTES_MAX: usize = 128;

/// The parts of the node that are needed to accept and serve an agent.
pub(crate) struct Handshaker {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The links of this node, by host.
    pub(crate) hub: Hub,
    /// Every open connection of this node, so that those of a removed identity can be closed.
    pub(crate) connections: Connections,
    /// Tells the task that sends orders to the hosts about their links.
    pub(crate) dispatch: DispatchHandle,
    /// Takes the agents' reports about their runners.
    pub(crate) ingest: IngestHandle,
    /// Passes the agents' lease renewals on to the leader.
    pub(crate) renewals: RenewalHandle,
    /// Issues certificates.
    pub(crate) issuer: Issuer,
    /// Counters and histograms for the metrics.
    pub(crate) counted: EventMetrics,
    /// This node's store of session data.
    pub(crate) sessions: crate::sessions::Sessions,
    pub(crate) tasks: Tasks,
    /// Whether this node's state differs from the majority's, in which case it serves nobody.
    pub(crate) quarantine: Quarantine,
}

impl Handshaker {
    /// Performs the handshake and, if it succeeds, serves the agent until the connection ends.
    pub(crate) async fn serve_connection(&self, quic: quinn::Connection) {
        let address = quic.remote_address();
        let Some(peer) = peer_of(&quic) else {
            quic.close(close::REFUSED.into(), b"no identity");
            return;
        };
        let Some(registration) = self.connections.register(Some(&peer)) else {
            quic.close(close::REMOVED.into(), b"not admitted");
            return;
        };
        let Ok(Ok((send, recv))) = tokio::time::timeout(HELLO_TIMEOUT, quic.accept_bi()).await else {
            tracing::debug!(%address, "agent opened no control stream");
            quic.close(close::PROTOCOL.into(), b"no control stream");
            return;
        };
        let (mut send, mut reader) = (send, FrameReader::new(recv));
        // Boxed so that its memory is freed afterwards. An unboxed future would enlarge this task for as long
        // as the agent stays connected.
        match Box::pin(self.accept_hello(&peer, &quic, &mut reader)).await {
            Ok(greeted) => {
                let upstream = Upstream {
                    ingest: self.ingest.clone(),
                    renewals: self.renewals.clone(),
                    issuer: self.issuer.clone(),
                    counted: self.counted.clone(),
                };
                // Session calls get their own task, so that lease renewals do not wait behind a checkpoint
                // upload.
                self.tasks.spawn_infallible(
                    TaskKind::Sessions,
                    self.sessions.clone().serve(greeted.host, quic.clone()),
                );
                let link = AgentLink { quic, send, reader, greeted, registration, hub: self.hub.clone() };
                link.run(&self.dispatch, upstream, self.tasks.token()).await;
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
        self.check(host, &hello)?;
        // The runner starts that the agent has already carried out, and that need not be ordered again.
        let known = known_starts(&hello);
        // The agent numbers its connections.
        let connection = hello.connection;
        tracing::debug!(%host, connection, address = %quic.remote_address(), "hello");
        let (host_epoch, acknowledged) = self.commit_hello(host, hello).await?;
        Ok(AcceptedAgent {
            host,
            peer: peer.clone(),
            connection,
            host_epoch,
            known_starts: known,
            acknowledged,
        })
    }

    /// Makes the checks that need no Raft proposal.
    fn check(&self, host: HostId, hello: &v1::Hello) -> Result<(), Refusal> {
        if hello.host_id != host.as_str() {
            return Err(Refusal::with_code("identity", "the hello and the certificate name different hosts"));
        }
        if hello.protocol_min > AGENT_PROTOCOL_MAX || hello.protocol_max < AGENT_PROTOCOL_MIN {
            return Err(Refusal::with_code("protocol", protocol_message(hello)));
        }
        if hello.boot_id.is_empty()
            || hello.boot_id.len() > TEXT_BYTES_MAX
            || hello.version.len() > TEXT_BYTES_MAX
        {
            return Err(Refusal::with_code("protocol", "boot id or version is missing or too long"));
        }
        self.quarantine.check().map_err(|why| Refusal::with_code("unavailable", why))?;
        if self.hub.len() >= LINKS_MAX {
            return Err(Refusal::with_code("busy", format!("this node serves {LINKS_MAX} agents already")));
        }
        self.raft.read(|state| check_cluster(state, hello))
    }

    /// Commits the hello, which describes the host and lists all its runners. Returns the host epoch (rule P3
    /// in docs/protocol.md) and the runner reports that are now committed.
    async fn commit_hello(
        &self,
        host: HostId,
        hello: v1::Hello,
    ) -> Result<(Epoch, Vec<ObservedKey>), Refusal> {
        // The newest position in the Raft log from which the agent has received orders.
        let seen = hello.seen.map(id::epoch_of);
        let entry = hello_entry(host, self.node, hello, id::now());
        let applied = self.raft.propose(entry).await.map_err(|error| not_committed(&error))?;
        // Everything committed before the hello has a lower index than the hello. If the agent has seen a
        // higher index, this cluster has lost committed entries.
        if let Some(seen) = seen.filter(|seen| seen.index > applied.index) {
            let (incarnation, name) = self.raft.read(|state| {
                let name = state.host(host).map_or_else(|| host.to_string(), |host| host.name.to_string());
                (state.incarnation(), name)
            });
            // A restore from a backup raises the incarnation and is expected to lose entries, so it gives no alarm.
            if seen.incarnation == incarnation {
                let voters = self.raft.membership().voters().count();
                self.quarantine.alarm_if_behind_host(&name, seen.index, applied.index, voters);
            }
        }
        self.raft.read(|state| outcome(state, host, applied.reply))
    }
}

/// Reads the peer's identity from its certificate, which the TLS handshake has already checked against the
/// registered keys.
fn peer_of(quic: &quinn::Connection) -> Option<Peer> {
    let chain = quic.peer_identity()?.downcast::<Vec<rustls_pki_types::CertificateDer<'static>>>().ok()?;
    Peer::of_chain(&chain)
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

fn protocol_message(hello: &v1::Hello) -> String {
    format!(
        "this node speaks agent protocol {AGENT_PROTOCOL_MIN} to {AGENT_PROTOCOL_MAX}, the agent {} to {}: upgrade the older one",
        hello.protocol_min, hello.protocol_max
    )
}

fn not_committed(error: &ProposeError) -> Refusal {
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
    // A silent refusal has no message. It only closes the connection.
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

    /// The size of the future that the call would return.
    fn size_of_future<'a, F: Future>(_: impl FnOnce(&'a Handshaker, quinn::Connection) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_connected_agent_has_a_small_task() {
        let bytes = size_of_future(Handshaker::serve_connection);
        assert!(bytes <= TASK_BYTES_MAX, "{bytes} bytes: box what is rare");
    }
}
