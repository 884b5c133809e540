//! Benchmarks rehoming: thousands of agents switch to one node at once, as they do when their node dies. It measures the
//! time until all have renewed their leases through the new node, and counts datagrams that the kernel dropped.

use std::sync::PoisonError;
use std::time::Duration;

use stratavore_chaos::farm::{LocalFarm, Node, Plan};
use stratavore_chaos::processes::{udp_drops, udp_drops_at};
use stratavore_chaos::samples::{Samples, median};

use crate::bench::idle_agents::nodes_cpu;
use crate::bench::sides::{SET_UP, runtime};
use crate::bench::{Effort, Figure};
use crate::swarm::{Behaviour, Counters, Settings, Swarm, join};

const AGENTS: usize = 2000;
const SLOTS: u32 = 10;
/// How often the agents switch nodes. Each switch gives one sample.
const MOVES: usize = 4;
/// The pause between switches, which lets the old connections finish closing.
const PAUSE: Duration = Duration::from_secs(2);
const BOUND: Duration = Duration::from_secs(60);

/// Two thousand agents move between two followers.
#[must_use]
pub fn to_one_node(_: Effort) -> Vec<Figure> {
    let farm = Plan::default().nodes(3).agents(0).start();
    let leader = farm.leader();
    let followers: Vec<usize> = (0..farm.nodes.len()).filter(|at| *at != leader).collect();
    let at_nodes = || farm.nodes.iter().map(|node| udp_drops_at(node.quic().port())).sum::<u64>();
    let (drops, drops_at_nodes) = (udp_drops(), at_nodes());
    let runtime = runtime();
    let Moves { times, handshakes, failed_attempts, cpu } =
        runtime.block_on(moves(&farm, &followers)).expect("move the agents");
    let dropped = udp_drops().saturating_sub(drops);
    let dropped_at_nodes = at_nodes().saturating_sub(drops_at_nodes);
    let count = |drops: u64| f64::from(u32::try_from(drops).unwrap_or(u32::MAX));
    let cpu_us_per_agent = cpu.as_secs_f64() * 1e6 / count((AGENTS * MOVES) as u64);
    let worst = times.iter().copied().fold(0.0, f64::max);
    vec![
        Figure::new("rehome_2000", median(times), "s", "<= 2.5 s"),
        Figure::new("rehome_2000_worst", worst, "s", ""),
        Figure::new("rehome_handshake_p99", handshakes.p99(), "ms", "<= 100 ms"),
        Figure::new("rehome_tries_in_vain", count(failed_attempts), "count", ""),
        Figure::new("rehome_node_cpu", cpu_us_per_agent, "us an agent", ""),
        Figure::new("rehome_udp_drops", count(dropped), "count", "0"),
        Figure::new("rehome_udp_drops_of_nodes", count(dropped_at_nodes), "count", ""),
    ]
}

struct Moves {
    /// Seconds until all had moved.
    times: Vec<f64>,
    handshakes: Samples,
    /// Connection attempts that did not end in a renewed lease.
    failed_attempts: u64,
    /// The nodes' total CPU time for all switches.
    cpu: Duration,
}

async fn moves(farm: &LocalFarm, followers: &[usize]) -> anyhow::Result<Moves> {
    let servers: Vec<String> = farm.nodes.iter().map(Node::join_server).collect();
    let hosts = join::hosts(&farm.admin_context(), &servers, "agent", AGENTS, SLOTS).await?;
    let nodes: Vec<_> = farm.nodes.iter().map(Node::quic).collect();
    let settings = |at: usize| Settings { node: Some(followers[at % followers.len()]) };
    let swarm = Swarm::start(hosts, &nodes, Behaviour::Runs, settings(0), SET_UP).await?;
    let (mut times, mut handshakes, mut cpu) = (Vec::new(), Samples::default(), Duration::ZERO);
    let refused = Counters::read(&swarm.counters.refused);
    for at in 1..=MOVES {
        tokio::time::sleep(PAUSE).await;
        let before = nodes_cpu(farm);
        swarm.set_settings(settings(at));
        let wanted = (at * AGENTS) as u64;
        let all_moved = |counters: &Counters| Counters::read(&counters.moved) >= wanted;
        times.push(swarm.until("all agents to have moved", BOUND, all_moved).await?.as_secs_f64());
        cpu += nodes_cpu(farm).saturating_sub(before);
        let moved = std::mem::take(&mut *swarm.counters.moves.lock().unwrap_or_else(PoisonError::into_inner));
        moved.iter().for_each(|moved| handshakes.push(moved.handshake));
    }
    let failed_attempts = Counters::read(&swarm.counters.refused) - refused;
    Ok(Moves { times, handshakes, failed_attempts, cpu })
}
