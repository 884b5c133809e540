//! Measures the load that twenty thousand idle agents put on the leader and on all nodes, the effect of a leader change
//! under that load, and how fast an idle agent receives a start order.

use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Node, Plan};
use stratavore_chaos::processes::{cpu_time, memory_kib};
use stratavore_chaos::samples::Samples;
use stratavore_proto::v1;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;
use stratavore_proto::v1::host_service_client::HostServiceClient;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::bench::sides::runtime;
use crate::bench::{Effort, Figure, launch};
use crate::swarm::{Behaviour, Counters, Settings, Swarm, join};

/// The most hosts that a cluster accepts.
const AGENTS: usize = 20_000;
const SLOTS: u32 = 10;
/// A wait for the extra work caused by joining or by a change of settings to finish.
const SETTLE: Duration = Duration::from_secs(5);
/// A wait for each agent's first periodic resynchronisation of its runners.
const FIRST_RESYNC: Duration = Duration::from_secs(32);
/// The wait after a leader change. It exceeds a lease, so a host that failed to renew would show as unreachable.
const AFTER: Duration = Duration::from_secs(17);
const LAUNCHES: u64 = 100;
const BOUND: Duration = Duration::from_secs(120);

/// Measures memory, CPU time and broken connections with the agents spread evenly over three nodes.
#[must_use]
pub fn many(effort: Effort) -> Vec<Figure> {
    let farm = Plan::default().nodes(3).agents(0).start();
    let runtime = runtime();
    runtime.block_on(measure(&farm, Duration::from_secs(effort.seconds(30)))).expect("idle agents")
}

fn count(number: u64) -> f64 {
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}

fn resident_kib(farm: &LocalFarm) -> f64 {
    farm.node_pids().into_iter().map(|pid| count(memory_kib(pid).0)).sum()
}

/// Processor time that all nodes together have used.
pub(super) fn nodes_cpu(farm: &LocalFarm) -> Duration {
    farm.node_pids().into_iter().map(cpu_time).sum()
}

/// Measures the CPU use of the leader and of all nodes together, in percent of one core.
async fn cpu_percent(farm: &LocalFarm, span: Duration) -> anyhow::Result<[f64; 2]> {
    let leader = farm.leader();
    let pid = farm.node_pids()[leader];
    let before = [cpu_time(pid), nodes_cpu(farm)];
    sleep(span).await;
    let used = [cpu_time(pid).saturating_sub(before[0]), nodes_cpu(farm).saturating_sub(before[1])];
    anyhow::ensure!(farm.leader() == leader, "another node leads");
    Ok(used.map(|used| used.as_secs_f64() / span.as_secs_f64() * 100.0))
}

async fn measure(farm: &LocalFarm, span: Duration) -> anyhow::Result<Vec<Figure>> {
    let context = farm.admin_context();
    let servers: Vec<String> = farm.nodes.iter().map(Node::join_server).collect();
    let hosts = join::hosts(&context, &servers, "agent", AGENTS, SLOTS).await?;
    let nodes: Vec<_> = farm.nodes.iter().map(Node::quic).collect();
    sleep(SETTLE).await;
    let [_, without_agents] = cpu_percent(farm, SETTLE).await?;
    let before = resident_kib(farm);
    let settings = Settings { node: None };
    let swarm = Swarm::start(hosts, &nodes, Behaviour::Runs, settings, BOUND).await?;
    sleep(FIRST_RESYNC).await;
    let (agents, counters) = (count(AGENTS as u64), &swarm.counters);
    let kib_per_agent = (resident_kib(farm) - before) / agents;
    let (began, renewals, other_frames) =
        (Instant::now(), Counters::read(&counters.renewals), Counters::read(&counters.other_frames));
    let [leader, all] = cpu_percent(farm, span).await?;
    let rate = |counter, before| count(Counters::read(counter) - before) / began.elapsed().as_secs_f64();
    let mut figures = vec![
        Figure::new("agents_idle", agents, "count", ""),
        Figure::new("agent_connection_rss", kib_per_agent, "KiB", "<= 60 KiB"),
        Figure::new("nodes_cpu_without_agents", without_agents, "% of a core", ""),
        Figure::new("agents_idle_cpu_leader", leader, "% of a core", "< 10 %"),
        Figure::new("agents_idle_cpu_all_nodes", all, "% of a core", ""),
        Figure::new("agents_idle_renewals", rate(&counters.renewals, renewals), "1/s", ""),
        Figure::new("agents_idle_other_frames_down", rate(&counters.other_frames, other_frames), "1/s", ""),
    ];
    let channel = api::connect(&context).await?;
    figures.extend(change_leader(&channel, &swarm).await?);
    figures.push(first_orders(&channel, &swarm).await?);
    Ok(figures)
}

async fn change_leader(channel: &Channel, swarm: &Swarm) -> anyhow::Result<[Figure; 3]> {
    let lost = Counters::read(&swarm.counters.lost);
    ClusterServiceClient::new(channel.clone()).transfer_leader(v1::TransferLeaderRequest { node: 0 }).await?;
    sleep(AFTER).await;
    let broken = Counters::read(&swarm.counters.lost) - lost;
    let began = Instant::now();
    let mut client = HostServiceClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let hosts = client.list_hosts(v1::ListHostsRequest::default()).await?.into_inner().hosts;
    let listed_ms = began.elapsed().as_secs_f64() * 1000.0;
    let unready = hosts.iter().filter(|host| host.state() != v1::HostState::Ready).count();
    Ok([
        Figure::new("agents_broken_by_leader_change", count(broken), "count", "0"),
        Figure::new("agents_unready_after_leader_change", count(unready as u64), "count", "0"),
        Figure::new("agents_idle_listed", listed_ms, "ms", ""),
    ])
}

/// Measures the time from a launch until an idle host receives the start order.
async fn first_orders(channel: &Channel, swarm: &Swarm) -> anyhow::Result<Figure> {
    launch::project(channel, "/tmp").await?;
    let (mut client, mut samples) = (RunnerServiceClient::new(channel.clone()), Samples::default());
    for launched in 1..=LAUNCHES {
        let began = Instant::now();
        client.launch_runners(launch::request(1, vec!["/bin/true".to_owned()])).await?;
        swarm.until("a start order", BOUND, |counters| Counters::read(&counters.starts) >= launched).await?;
        samples.push(began.elapsed());
    }
    Ok(Figure::new("agents_idle_first_order_p50", samples.p50(), "ms", ""))
}
