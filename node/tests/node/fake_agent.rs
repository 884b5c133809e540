//! A fake agent that tests control. It speaks the agent protocol to a node but starts no processes. It sends a hello and gets a
//! welcome; then it receives orders about runners, reports their state, and renews its lease, which the node answers with grants.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quinn::crypto::rustls::QuicClientConfig;
use stratavore_certs::{Credentials, Identity, Role, tls};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::{
    self, AgentMessage, NodeMessage, agent_message, host_stream_reply, node_message, stream_header,
};
use tokio::sync::{Mutex, mpsc};

use crate::client;
use crate::harness::{Node, with_timeout};
use crate::terminal::HostStream;

static CONNECTIONS: AtomicU64 = AtomicU64::new(1);

pub(crate) const BOOT_ID: &str = "11111111-2222-3333-4444-555555555555";

/// A host with its key.
pub(crate) struct Host {
    pub(crate) id: String,
    pub(crate) cluster_id: String,
    pub(crate) credentials: Credentials,
}

impl Host {
    pub(crate) async fn join(node: &Node, name: &str) -> Self {
        let (response, credentials) = client::joined(node, Role::Host, name).await;
        let Identity::Host { id, cluster } = credentials.identity().clone() else { panic!("not a host") };
        assert_eq!(response.name, name);
        Self { id, cluster_id: cluster, credentials }
    }

    pub(crate) fn hello(&self) -> v1::Hello {
        v1::Hello {
            host_id: self.id.clone(),
            cluster_id: self.cluster_id.clone(),
            boot_id: BOOT_ID.into(),
            instance: vec![1; 16].into(),
            connection: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            protocol_min: 1,
            protocol_max: 1,
            facts: Some(v1::HostFacts {
                slots: 50,
                cpu_milli: 8000,
                memory_bytes: 1 << 34,
                fence: "cgroup".into(),
                ..Default::default()
            }),
            version: stratavore_proto::release::CURRENT.into(),
            ..Default::default()
        }
    }

    pub(crate) async fn quic(&self, at: SocketAddr) -> Result<quinn::Connection, quinn::ConnectionError> {
        let crypto = QuicClientConfig::try_from(tls::quic_client(&self.credentials, None).unwrap()).unwrap();
        let mut endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
        endpoint.connect(at, tls::SERVER_NAME).unwrap().await
    }

    /// Connects, sends the default hello and waits for the welcome.
    pub(crate) async fn connect(&self, node: &Node) -> Agent {
        self.connect_as(node, self.hello()).await
    }

    pub(crate) async fn connect_as(&self, node: &Node, hello: v1::Hello) -> Agent {
        let mut agent = self.send_hello(node, hello).await;
        match agent.next().await {
            node_message::Message::Welcome(welcome) => {
                agent.host_epoch = welcome.host_epoch;
                agent.welcome = Some(welcome);
            }
            other => panic!("no welcome: {other:?}"),
        }
        agent
    }

    /// Connects and sends `hello`, without waiting for the answer.
    pub(crate) async fn send_hello(&self, node: &Node, hello: v1::Hello) -> Agent {
        let quic = with_timeout("agent handshake", self.quic(node.at.quic)).await.unwrap();
        let (send, recv) = quic.open_bi().await.unwrap();
        let phase = Arc::new(AtomicU64::new(0));
        let (forward, messages) = mpsc::unbounded_channel();
        tokio::spawn(read(FrameReader::new(recv), forward, phase.clone()));
        let (forward, streams) = mpsc::unbounded_channel();
        tokio::spawn(accept_streams(quic.clone(), forward));
        let streams = Arc::new(Mutex::new(streams));
        let mut agent = Agent { quic, send, streams, messages, phase, host_epoch: None, welcome: None };
        agent.send_message(agent_message::Message::Hello(hello)).await;
        agent
    }
}

/// The streams that the node opens, apart from those that ask for a project file.
pub(crate) type Streams = Arc<Mutex<mpsc::UnboundedReceiver<HostStream>>>;

/// One connection of a fake agent.
pub(crate) struct Agent {
    pub(crate) quic: quinn::Connection,
    pub(crate) send: quinn::SendStream,
    pub(crate) streams: Streams,
    pub(crate) messages: mpsc::UnboundedReceiver<node_message::Message>,
    /// The phase number of the newest "bounding" grant, or 0 before the first. Such a grant makes an unbounded lease bounded
    /// again, and the agent confirms it by repeating this number (rule P13 in docs/internals/protocol.md).
    pub(crate) phase: Arc<AtomicU64>,
    pub(crate) host_epoch: Option<v1::Epoch>,
    pub(crate) welcome: Option<v1::Welcome>,
}

/// Forwards the node's messages until the stream ends, so that `phase` is current even if the test reads none of them.
async fn read(
    mut reader: FrameReader<quinn::RecvStream>,
    forward: mpsc::UnboundedSender<node_message::Message>,
    phase: Arc<AtomicU64>,
) {
    while let Ok(Some(NodeMessage { message: Some(message) })) = reader.next().await {
        if let node_message::Message::Grant(v1::Grant { bounding: true, phase: new, .. }) = &message {
            phase.store(*new, Ordering::SeqCst);
        }
        if forward.send(message).is_err() {
            return;
        }
    }
}

/// Answers that the host has no project's directory, and forwards all other streams.
async fn accept_streams(quic: quinn::Connection, forward: mpsc::UnboundedSender<HostStream>) {
    loop {
        let (send, recv) = tokio::select! {
            accepted = quic.accept_bi() => match accepted {
                Ok(stream) => stream,
                Err(_) => return,
            },
            () = forward.closed() => return,
        };
        let mut reader = FrameReader::new(recv);
        let Ok(Some(v1::StreamHeader { request: Some(header) })) = reader.next().await else { continue };
        let mut stream = HostStream { send, reader, header };
        if matches!(stream.header, stream_header::Request::ProjectFile(_)) {
            stream.reply(host_stream_reply::Reply::ProjectFile(v1::ProjectFileReply::default())).await;
        } else {
            forward.send(stream).ok();
        }
    }
}

impl Agent {
    pub(crate) async fn send_message(&mut self, message: agent_message::Message) {
        frame::write(&mut self.send, &AgentMessage { message: Some(message) }).await.unwrap();
    }

    pub(crate) async fn next(&mut self) -> node_message::Message {
        with_timeout("a frame", self.messages.recv()).await.expect("stream ended")
    }

    /// The next frame of one kind; others are skipped.
    pub(crate) async fn wait_for<T>(&mut self, pick: impl Fn(node_message::Message) -> Option<T>) -> T {
        loop {
            let message = self.next().await;
            if let Some(found) = pick(message) {
                return found;
            }
        }
    }

    /// Waits for the next non-empty list of orders.
    pub(crate) async fn orders(&mut self) -> v1::Desired {
        self.wait_for(|message| match message {
            node_message::Message::Desired(desired) if !desired.runners.is_empty() => Some(desired),
            _ => None,
        })
        .await
    }

    /// The next order about one runner.
    pub(crate) async fn order(&mut self, runner: &str, want: v1::Want) -> v1::DesiredRunner {
        self.wait_for(|message| match message {
            node_message::Message::Desired(desired) => {
                desired.runners.into_iter().find(|order| order.runner == runner && order.want() == want)
            }
            _ => None,
        })
        .await
    }

    pub(crate) async fn report(&mut self, observations: Vec<v1::Observation>) {
        let observed = v1::Observed { runners: observations, full: false, seen: None };
        self.send_message(agent_message::Message::Observed(observed)).await;
    }

    pub(crate) async fn acknowledged(&mut self) -> Vec<v1::ObservedKey> {
        self.wait_for(|message| match message {
            node_message::Message::ObservedAck(ack) => Some(ack.runners),
            _ => None,
        })
        .await
    }

    pub(crate) fn renewal(&self) -> v1::Renewal {
        v1::Renewal { host_epoch: self.host_epoch, boot_id: BOOT_ID.into(), b0_ns: 42, bounded_phase: 0 }
    }
}

/// Builds a report that the runner of `order` is in `state`. A higher `rev` marks a newer report.
pub(crate) fn observation(order: &v1::DesiredRunner, rev: u64, state: v1::RunnerState) -> v1::Observation {
    v1::Observation {
        runner: order.runner.clone(),
        epoch: order.epoch,
        rev,
        state: state as i32,
        pid: 4242,
        started_at_unix_ms: 1_700_000_000_000,
        fence: "cgroup".into(),
        ..Default::default()
    }
}

/// A report that the command exited with code 7.
pub(crate) fn exited(order: &v1::DesiredRunner, rev: u64) -> v1::Observation {
    v1::Observation {
        exit: Some(v1::Exit { code: Some(7), reason: "exited".into(), ..Default::default() }),
        reason: "exited".into(),
        ..observation(order, rev, v1::RunnerState::Terminated)
    }
}
