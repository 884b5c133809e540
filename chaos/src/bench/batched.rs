//! Benchmarks batched writes, using the reports that agents send about their runners. Each observation (one runner's new
//! state, with a reason of 256 bytes) is a separate command that updates a row and creates an event. One frame on the
//! agent's QUIC stream carries 64 observations, and the receiving node packs many frames into one Raft entry. etcd has
//! no batched path, so the comparison uses puts from 512 clients.

use std::sync::Arc;
use std::time::Duration;

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Node, Plan};
use stratavore_chaos::load::{Operation, Span};
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as Up;
use stratavore_proto::v1::node_message::Message as Down;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::bench::sides::{REPETITIONS, Runs, SET_UP, Targets, compared, etcd, etcd_writers, runtime};
use crate::bench::{Effort, Figure, launch};
use crate::swarm::join;
use crate::swarm::link::{Host, Link, running};
use crate::swarm::socket;

/// The number of agents. Each has one frame in flight at a time.
const AGENTS: usize = 48;
/// Runners per agent, which is also the number of observations per frame.
const RUNNERS: u32 = 64;
const REASON_BYTES: usize = 256;
const PEER_CLIENTS: usize = 512;
/// How often an agent renews its lease, as in real agents.
const RENEW_EVERY: Duration = Duration::from_secs(2);

/// Measures observations per second, compared with etcd's puts per second.
#[must_use]
pub fn reports(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let farm = Plan::default().nodes(3).agents(0).start();
    let set_up = async { timeout(SET_UP, reporters(&farm)).await };
    let reporters = runtime.block_on(set_up).expect("the agents to start in time").expect("start the agents");
    let peer = etcd(&runtime);
    let span = Span::seconds(effort.seconds(2));
    let (mut mine, mut fewer, mut theirs) = (Runs::default(), Runs::default(), Runs::default());
    for _ in 0..REPETITIONS {
        mine.run(&runtime, &farm.node_pids(), reporters.clone(), span);
        // All agents together have six times as many writes waiting as etcd has, and so a longer queue.
        fewer.run(&runtime, &farm.node_pids(), reporters[..PEER_CLIENTS / RUNNERS as usize].to_vec(), span);
        if let Some(peer) = &peer {
            // These two runs are shorter than a lease, so the waiting agents do not lose their leases.
            let writers = etcd_writers(peer, &runtime, peer.leader(&runtime), PEER_CLIENTS);
            theirs.run(&runtime, &peer.pids(), writers, span);
        }
    }
    let at_equal_load = compared("batched_512", &fewer, &theirs, Targets { rate: "", p50: "", p99: "<= 1x" });
    [compared("batched", &mine, &theirs, Targets { rate: ">= 8x", p50: "", p99: "" }), at_equal_load].concat()
}

/// Connects agents to all nodes and starts their runners.
async fn reporters(farm: &LocalFarm) -> anyhow::Result<Vec<Shared>> {
    let context = farm.admin_context();
    let servers: Vec<String> = farm.nodes.iter().map(Node::join_server).collect();
    let joined = join::hosts(&context, &servers, "agent", AGENTS, RUNNERS).await?;
    let endpoint = socket::endpoint()?;
    let mut links = Vec::new();
    for (at, joined) in joined.into_iter().enumerate() {
        let host = Host::new(joined)?;
        links.push(
            Link::open(&endpoint, farm.nodes[at % farm.nodes.len()].quic(), &host, Vec::new(), None).await?,
        );
    }
    let channel = api::connect(&context).await?;
    launch::project(&channel, "/tmp").await?;
    launch::submit(&channel, u32::try_from(AGENTS)? * RUNNERS, RUNNERS).await;
    let mut reporters = Vec::new();
    for link in links {
        reporters.push(Shared(Arc::new(Mutex::new(Reporter::start(link).await?))));
    }
    Ok(reporters)
}

/// One agent with its runners.
#[derive(Debug)]
struct Reporter {
    link: Link,
    runners: Vec<v1::DesiredRunner>,
    rev: u64,
    renewed: Instant,
}

impl Reporter {
    /// Waits for the start orders of all this agent's runners, then reports them as running.
    async fn start(mut link: Link) -> anyhow::Result<Self> {
        let mut runners: Vec<v1::DesiredRunner> = Vec::new();
        let mut desired = link.first.take();
        loop {
            let listed = desired.take().into_iter().flat_map(|desired| desired.runners);
            runners.extend(listed.filter(|runner| runner.start.is_some()));
            if runners.len() == RUNNERS as usize {
                break;
            }
            if let Down::Desired(more) = link.next().await? {
                desired = Some(more);
            }
        }
        let mut reporter = Self { link, runners, rev: 0, renewed: Instant::now() };
        reporter.report().await?;
        Ok(reporter)
    }

    /// Sends one frame with an observation of every runner, and waits until all are committed.
    async fn report(&mut self) -> anyhow::Result<()> {
        if self.renewed.elapsed() > RENEW_EVERY {
            self.link.renew().await?;
            self.renewed = Instant::now();
        }
        self.rev += 1;
        let runs = self.rev % 2 == 1;
        let state = if runs { v1::RunnerState::Running } else { v1::RunnerState::Paused };
        let reason = "r".repeat(REASON_BYTES);
        let observation = |runner: &v1::DesiredRunner| v1::Observation {
            state: state.into(),
            reason: reason.clone(),
            ..running(runner, self.rev)
        };
        let runners = self.runners.iter().map(observation).collect();
        self.link.send_frame(Up::Observed(v1::Observed { runners, full: false, seen: None })).await?;
        let mut missing = self.runners.len();
        while missing > 0 {
            match self.link.next().await? {
                Down::ObservedAck(ack) => {
                    missing -= ack.runners.iter().filter(|key| key.rev == self.rev).count().min(missing);
                }
                Down::Refused(refused) => anyhow::bail!("refused: {}", refused.code),
                _ => {}
            }
        }
        Ok(())
    }
}

/// A reporter is shared because several load runs reuse it.
#[derive(Clone, Debug)]
struct Shared(Arc<Mutex<Reporter>>);

impl Operation for Shared {
    async fn once(&mut self) -> Result<u64, String> {
        self.0.lock().await.report().await.map_err(|error| error.to_string())?;
        Ok(u64::from(RUNNERS))
    }
}
