//! A simulated agent's QUIC connection (link) to a node. The agent sends a hello, the node accepts it with a welcome,
//! and then both exchange frames. A grant is the node's reply to a lease renewal.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quinn::{ClientConfig, Endpoint};
use rustix::time::{ClockId, clock_gettime};
use stratavore_certs::tls;
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::agent_message::Message as Up;
use stratavore_proto::v1::node_message::Message as Down;
use stratavore_proto::v1::{self, AgentMessage, NodeMessage};
use stratavore_proto::{AGENT_PROTOCOL_MAX, AGENT_PROTOCOL_MIN};
use tokio::time::{Instant, timeout};

use super::join::Joined;
use super::socket;

/// The timeouts match those of the real agent.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);

/// All simulated hosts use this boot id, since they never reboot.
const BOOT_ID: &str = "6f2a4f8e-9d1b-4c57-8a35-0c1d2e3f4a5b";

/// The identity that a simulated host presents to nodes.
#[derive(Debug)]
pub struct Host {
    id: String,
    cluster: String,
    config: ClientConfig,
    connections: AtomicU64,
}

impl Host {
    /// Creates the identity of a host that has joined.
    ///
    /// # Errors
    /// Its credentials cannot be used for QUIC.
    pub fn new(joined: Joined) -> anyhow::Result<Self> {
        let config = socket::client(&joined.credentials)?;
        let Joined { id, cluster, .. } = joined;
        Ok(Self { id, cluster, config, connections: AtomicU64::new(0) })
    }

    fn hello(&self, runners: Vec<v1::Observation>, seen: Option<v1::Epoch>) -> v1::Hello {
        v1::Hello {
            host_id: self.id.clone(),
            cluster_id: self.cluster.clone(),
            boot_id: BOOT_ID.to_owned(),
            instance: vec![7; 16].into(),
            // The counter lets nodes recognise the newest connection (rule P14 in docs/internals/protocol.md).
            connection: self.connections.fetch_add(1, Ordering::AcqRel) + 1,
            protocol_min: AGENT_PROTOCOL_MIN,
            protocol_max: AGENT_PROTOCOL_MAX,
            facts: Some(v1::HostFacts {
                cpu_milli: 64_000,
                memory_bytes: 1 << 38,
                os: "linux".to_owned(),
                arch: "x86_64".to_owned(),
                features: vec!["cgroup2".to_owned(), "pidns".to_owned()],
                fence: "cgroup".to_owned(),
                ..Default::default()
            }),
            seen,
            runners,
            version: stratavore_proto::release::CURRENT.to_owned(),
            ..Default::default()
        }
    }
}

/// The intervals of the agent's periodic messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Periods {
    /// Renewals.
    pub renew: Duration,
    /// Load reports.
    pub load: Duration,
    /// Full lists of the host's runners.
    pub resync: Duration,
}

/// A connection that the node has accepted.
#[derive(Debug)]
pub struct Link {
    connection: quinn::Connection,
    send: quinn::SendStream,
    reader: FrameReader<quinn::RecvStream>,
    host_epoch: Option<v1::Epoch>,
    /// The phase number of the newest grant that changed an unlimited lease to a limited one. Renewals echo it as
    /// confirmation (rule P13).
    phase: u64,
    /// How long the QUIC handshake took.
    pub handshake: Duration,
    /// The intervals that the node set in its welcome.
    pub periods: Periods,
    /// The runners that the welcome told the host to run, until the caller takes them.
    pub first: Option<v1::Desired>,
}

impl Link {
    /// Connects to a node and sends a hello that lists the host's runners.
    ///
    /// # Errors
    /// The node is unreachable, refuses the host, or does not answer in time.
    pub async fn open(
        endpoint: &Endpoint,
        at: SocketAddr,
        host: &Host,
        runners: Vec<v1::Observation>,
        seen: Option<v1::Epoch>,
    ) -> anyhow::Result<Self> {
        let began = Instant::now();
        let connecting = endpoint.connect_with(host.config.clone(), at, tls::SERVER_NAME)?;
        let connection = timeout(HANDSHAKE_TIMEOUT, connecting).await??;
        let handshake = began.elapsed();
        let (send, receive) = connection.open_bi().await?;
        let reader = FrameReader::new(receive);
        let mut link = Self {
            connection,
            send,
            reader,
            host_epoch: None,
            phase: 0,
            handshake,
            periods: Periods::default(),
            first: None,
        };
        link.send_frame(Up::Hello(host.hello(runners, seen))).await?;
        match timeout(WELCOME_TIMEOUT, link.next()).await?? {
            Down::Welcome(welcome) => {
                link.host_epoch = welcome.host_epoch;
                let [renew, load, resync] =
                    [welcome.renew_ms, welcome.load_report_ms, welcome.resync_ms].map(Duration::from_millis);
                link.periods = Periods { renew, load, resync };
                link.first = welcome.desired;
                Ok(link)
            }
            other => anyhow::bail!("no welcome but {other:?}"),
        }
    }

    /// Writes one frame. Not cancel-safe.
    ///
    /// # Errors
    /// The link is gone.
    pub async fn send_frame(&mut self, message: Up) -> anyhow::Result<()> {
        Ok(frame::write(&mut self.send, &AgentMessage { message: Some(message) }).await?)
    }

    /// Reads the next frame. Cancel-safe.
    ///
    /// # Errors
    /// The link is gone.
    pub async fn next(&mut self) -> anyhow::Result<Down> {
        loop {
            let frame = tokio::select! {
                frame = self.reader.next() => frame?,
                Ok((send, receive)) = self.connection.accept_bi() => {
                    tokio::spawn(answer_stream(send, receive));
                    continue;
                }
            };
            let Some(NodeMessage { message }) = frame else {
                anyhow::bail!("the node ended the control stream")
            };
            if let Some(Down::Grant(v1::Grant { bounding: true, phase, .. })) = &message {
                self.phase = *phase;
            }
            if let Some(message) = message {
                return Ok(message);
            }
        }
    }

    /// Sends a lease renewal with the current time.
    ///
    /// # Errors
    /// The link is gone.
    pub async fn renew(&mut self) -> anyhow::Result<()> {
        let renewal = v1::Renewal {
            host_epoch: self.host_epoch,
            boot_id: BOOT_ID.to_owned(),
            b0_ns: boottime_ns(),
            bounded_phase: self.phase,
        };
        self.send_frame(Up::Renewal(renewal)).await
    }

    /// Closes the connection.
    pub fn close(self) {
        self.connection.close(0_u32.into(), b"bye");
    }
}

/// Answers the request for the project file that precedes each launch: the directory exists, and has no such file.
async fn answer_stream(mut send: quinn::SendStream, receive: quinn::RecvStream) -> anyhow::Result<()> {
    let mut reader = FrameReader::new(receive);
    let header: Option<v1::StreamHeader> = reader.next().await?;
    if matches!(header.and_then(|header| header.request), Some(v1::stream_header::Request::ProjectFile(_))) {
        let reply = v1::ProjectFileReply { has_directory: true, ..Default::default() };
        let reply = Some(v1::host_stream_reply::Reply::ProjectFile(reply));
        frame::write(&mut send, &v1::HostStreamReply { reply }).await?;
    }
    Ok(())
}

fn boottime_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

/// Builds a report that a runner is running, at revision `rev`.
#[must_use]
pub fn running(line: &v1::DesiredRunner, rev: u64) -> v1::Observation {
    v1::Observation {
        runner: line.runner.clone(),
        epoch: line.epoch,
        rev,
        state: v1::RunnerState::Running.into(),
        pid: 4242,
        started_at_unix_ms: 1_700_000_000_000,
        fence: "cgroup".to_owned(),
        ..Default::default()
    }
}

/// Builds a report that a runner has exited successfully.
#[must_use]
pub fn ended(line: &v1::DesiredRunner) -> v1::Observation {
    v1::Observation {
        state: v1::RunnerState::Terminated.into(),
        exit: Some(v1::Exit { code: Some(0), reason: "exited".to_owned(), ..Default::default() }),
        ..running(line, 2)
    }
}
