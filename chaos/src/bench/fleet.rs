//! Measures a cluster of three nodes that runs 3,000 real processes, each with its shim and terminal, and then loses its leader.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::processes::{cpu_time, is_alive, memory_kib};
use stratavore_chaos::samples::Samples;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;

use crate::bench::{Figure, launch, runner_count};

const RUNNERS: u32 = 3000;
const HOSTS: u32 = 6;
const BATCH: usize = 100;
const COMMAND: [&str; 2] = ["sleep", "100000"];
/// Longer than a lease, so that a host which has found no new leader would be given up within it.
const QUIET: Duration = Duration::from_secs(20);
const BOUND: Duration = Duration::from_secs(600);

#[track_caller]
fn await_running(farm: &LocalFarm, wanted: u32) {
    eventually(&format!("{wanted} runners to run"), BOUND, || {
        let runners = farm.cli_until_ok(&["status", "-o", "json"]).json()["runners"].take();
        if runners["running"].as_u64().unwrap_or(0) == u64::from(wanted) { Ok(()) } else { Err(runners) }
    });
}

/// The process ids of the runners' commands, as the operating system has them.
fn commands(farm: &LocalFarm) -> BTreeSet<i32> {
    let command = COMMAND.map(String::from);
    farm.processes()
        .into_iter()
        .filter(|seen| seen.arguments.starts_with(&command))
        .map(|seen| seen.pid)
        .collect()
}

fn launch_all(farm: &LocalFarm, total: u32) {
    api::runtime().block_on(async {
        let channel = api::connect(&farm.admin_context()).await.expect("connect to the API");
        let mut client = RunnerServiceClient::new(channel);
        for done in (0..total).step_by(BATCH) {
            let request = launch::request((total - done).min(BATCH as u32), COMMAND.map(Into::into).into());
            client.launch_runners(request).await.expect("launch a batch");
        }
    });
}

/// The processor time that `pids` use in a quiet period, in percent of one core.
fn quiet_load<const N: usize>(groups: [&[i32]; N]) -> [f64; N] {
    let used = || groups.map(|pids| pids.iter().map(|pid| cpu_time(*pid)).sum::<Duration>());
    let before = used();
    std::thread::sleep(QUIET);
    let after = used();
    std::array::from_fn(|at| 100.0 * after[at].saturating_sub(before[at]).as_secs_f64() / QUIET.as_secs_f64())
}

/// # Panics
/// When a runner does not start, or does not outlive the leader.
#[must_use]
pub fn three_thousand() -> Vec<Figure> {
    let total = runner_count(RUNNERS);
    let mut farm = Plan::default().nodes(3).agents(HOSTS as usize).slots(total / HOSTS + 2).start();
    farm.cli(&[
        "new",
        "bench",
        "--path",
        &farm.work().to_string_lossy(),
        "--max-runners",
        launch::MAX_RUNNERS,
    ])
    .ok();
    let began = Instant::now();
    launch_all(&farm, total);
    await_running(&farm, total);
    let (started, processes) = (began.elapsed(), commands(&farm));
    assert_eq!(processes.len(), total as usize, "each runner is one real process");

    let (nodes, mut on_hosts) = (farm.node_pids(), Vec::from_iter(farm.shims().iter().map(|shim| shim.pid)));
    on_hosts.extend(farm.agents.iter().filter_map(|agent| Some(agent.process.as_ref()?.pid())));
    let [nodes_load, hosts_load] = quiet_load([&nodes, &on_hosts]);
    let largest_node = nodes.iter().map(|pid| memory_kib(*pid).0).max().unwrap_or(0);
    let hosts_memory: u64 = on_hosts.iter().map(|pid| memory_kib(*pid).1).sum();
    let mut status = Samples::default();
    (0..21).for_each(|_| status.push(farm.cli(&["status"]).ok().took));

    let leader = farm.leader();
    let began = Instant::now();
    farm.kill_node_at(leader);
    farm.cli(&["launch", "bench", "--detach", "--", "true"]).ok();
    let failover = began.elapsed();
    std::thread::sleep(QUIET);
    await_running(&farm, total);
    assert!(commands(&farm) == processes, "the same processes run after the leader's death");

    let began = Instant::now();
    farm.cli(&["--timeout", "10m", "kill", "all"]).ok();
    eventually_true("all processes to end", BOUND, || !processes.iter().any(|pid| is_alive(*pid)));
    vec![
        Figure::new("fleet_runners", f64::from(total), "runners", ">= 3,000"),
        Figure::new("fleet_until_all_run", started.as_secs_f64(), "s", ""),
        Figure::new("fleet_nodes_cpu", nodes_load, "% of a core", ""),
        Figure::new("fleet_hosts_cpu", hosts_load, "% of a core", ""),
        Figure::new("fleet_largest_node_rss", largest_node as f64 / 1024.0, "MiB", ""),
        Figure::new("fleet_hosts_pss_per_runner", hosts_memory as f64 / f64::from(total), "KiB", "< 5 MB"),
        Figure::new("fleet_status_p50", status.p50(), "ms", "< 50 ms"),
        Figure::new("fleet_launch_after_leader_kill", failover.as_secs_f64() * 1000.0, "ms", ""),
        Figure::new("fleet_kill_all", began.elapsed().as_secs_f64(), "s", ""),
    ]
}
