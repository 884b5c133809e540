//! Measures how many runners per second three nodes assign to hosts and commit, with simulated agents that start no
//! processes. The clock stops when the last start order reaches its agent. Each node serves a third of the agents and
//! sends only orders that it has applied, so all nodes have then applied their share.

use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Node, Plan};
use stratavore_proto::v1;
use stratavore_proto::v1::host_service_client::HostServiceClient;
use tonic::transport::Channel;

use crate::bench::idle_agents::nodes_cpu;
use crate::bench::sides::{SET_UP, runtime};
use crate::bench::{Effort, Figure, launch};
use crate::swarm::{Behaviour, Counters, Settings, Swarm, join};

const HOSTS: usize = 100;
/// Slots per host, enough for all runners.
const SLOTS: u32 = 1000;
/// Runners in a short run: a few seconds of work at the target rate. A long run uses the largest project quota.
const RUNNERS: u64 = 50_000;
const RUNNERS_MAX: u32 = 100_000;
/// Runners per request.
const BATCH: u32 = 100;
/// The time limit, which allows for a hundredth of the expected rate.
const BOUND: Duration = Duration::from_secs(500);

/// Which work is timed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timed {
    /// The runners are queued while all hosts are cordoned. Only placement and the reports that they run are timed.
    Placement,
    /// The launch, the placement and the report of the exit are all timed.
    WholeLife,
}

/// Measures the placement rate of runners that are already queued and, for comparison, of runners that are launched
/// and exit during the measurement.
#[must_use]
pub fn runners(effort: Effort) -> Vec<Figure> {
    let total = u32::try_from(effort.seconds(RUNNERS)).map_or(RUNNERS_MAX, |total| total.min(RUNNERS_MAX));
    let [(placed, placed_us), (launched, launched_us)] = [Timed::Placement, Timed::WholeLife].map(|timed| {
        let farm = Plan::default().nodes(3).agents(0).start();
        let (took, cpu) =
            runtime().block_on(measure(&farm, total, timed)).expect("place on simulated agents");
        (f64::from(total) / took.as_secs_f64(), cpu.as_secs_f64() * 1e6 / f64::from(total))
    });
    vec![
        Figure::new("placed_and_committed", placed, "1/s", ">= 10,000/s"),
        Figure::new("placed_and_committed_nodes_cpu", placed_us, "us a runner", ""),
        Figure::new("launches_placed", launched, "1/s", ""),
        Figure::new("launches_placed_nodes_cpu", launched_us, "us a runner", ""),
    ]
}

/// Returns the elapsed time and the CPU time of all nodes.
async fn measure(farm: &LocalFarm, total: u32, timed: Timed) -> anyhow::Result<(Duration, Duration)> {
    let context = farm.admin_context();
    let servers: Vec<String> = farm.nodes.iter().map(Node::join_server).collect();
    let hosts = join::hosts(&context, &servers, "agent", HOSTS, SLOTS).await?;
    let ids: Vec<String> = hosts.iter().map(|host| host.id.clone()).collect();
    let nodes: Vec<_> = farm.nodes.iter().map(Node::quic).collect();
    let behaviour = if timed == Timed::Placement { Behaviour::Runs } else { Behaviour::Ends };
    let swarm = Swarm::start(hosts, &nodes, behaviour, Settings { node: None }, SET_UP).await?;
    let channel = api::connect(&context).await?;
    launch::project(&channel, "/tmp").await?;
    if timed == Timed::Placement {
        cordon(&channel, &ids, true).await?;
        launch::submit(&channel, total, BATCH).await;
        anyhow::ensure!(Counters::read(&swarm.counters.starts) == 0, "runners were placed behind cordons");
    }
    let (began, cpu) = (Instant::now(), nodes_cpu(farm));
    match timed {
        Timed::Placement => cordon(&channel, &ids, false).await?,
        Timed::WholeLife => launch::submit(&channel, total, BATCH).await,
    }
    let all_started = |counters: &Counters| Counters::read(&counters.starts) >= u64::from(total);
    swarm.until("all start orders", BOUND, all_started).await?;
    Ok((began.elapsed(), nodes_cpu(farm).saturating_sub(cpu)))
}

async fn cordon(channel: &Channel, hosts: &[String], cordoned: bool) -> anyhow::Result<()> {
    let mut calls = tokio::task::JoinSet::new();
    for host in hosts {
        let (mut client, request_id) =
            (HostServiceClient::new(channel.clone()), uuid::Uuid::now_v7().to_string());
        let request = v1::SetHostCordonRequest { request_id, host: host.clone(), cordoned };
        calls.spawn(async move { client.set_host_cordon(request).await.map(drop) });
    }
    Ok(calls.join_all().await.into_iter().collect::<Result<(), _>>()?)
}
