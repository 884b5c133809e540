//! Benchmarks a node with a million queued runners: its memory, user requests, its restart, and killing all the runners.

use std::time::Instant;

use stratavore_chaos::api;
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::processes::memory_kib;

use crate::bench::{Figure, launch};

const WAITING: u32 = 1_000_000;
/// Runners per request: as many as a request allows.
const BATCH: u32 = 1000;

/// The node's peak resident memory.
fn peak_mib(farm: &LocalFarm) -> f64 {
    let pid = farm.node_pids()[0];
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.trim().parse().ok());
    f64::from(u32::try_from(peak.unwrap_or_else(|| memory_kib(pid).0)).unwrap_or(u32::MAX)) / 1024.0
}

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// Runs the benchmark on one node without hosts. The project's quota admits a tenth of the runners.
#[must_use]
pub fn million() -> Vec<Figure> {
    let mut farm = Plan::default().agents(0).start();
    let launched = seconds(|| {
        api::runtime().block_on(async {
            let channel = api::connect(&farm.admin_context()).await.expect("connect to the API");
            launch::project(&channel, "/tmp").await.expect("a project");
            launch::submit(&channel, WAITING, BATCH).await;
        });
    });
    let backup = farm.path("backup").to_string_lossy().into_owned();
    let ask = |arguments: &[&str]| seconds(|| drop(farm.cli(arguments).ok()));
    let mut figures = vec![
        Figure::new("waiting_launched", f64::from(WAITING) / launched, "1/s", ""),
        Figure::new("waiting_status", ask(&["status"]), "s", ""),
        Figure::new("waiting_explain_last", ask(&["explain", &format!("bench-{WAITING}")]), "s", ""),
        Figure::new("waiting_list_running", ask(&["runners", "--state", "running"]), "s", ""),
        Figure::new("waiting_backup", ask(&["cluster", "snapshot", &backup]), "s", ""),
        Figure::new("waiting_node_peak_rss", peak_mib(&farm), "MiB", "< 2 GiB"),
    ];
    farm.kill_node();
    figures.push(Figure::new("waiting_node_start", seconds(|| farm.start_node()), "s", ""));
    let queued = farm.metric(0, "stratavore_queue_length");
    assert_eq!(queued, Ok(f64::from(WAITING / 10)));
    figures.push(Figure::new("waiting_node_peak_rss_after_start", peak_mib(&farm), "MiB", "< 2 GiB"));
    let killed =
        seconds(|| drop(farm.cli(&["kill", "all", "--yes"]).ok().says(&["1000000 pending runners"])));
    figures.push(Figure::new("waiting_killed", killed, "s", ""));
    figures.push(Figure::new("waiting_node_peak_rss_after_kill", peak_mib(&farm), "MiB", "< 2 GiB"));
    figures
}
