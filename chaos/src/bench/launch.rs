//! Benchmarks launch latency and throughput. The launched command is the probe, a small test program that writes a
//! timestamp as soon as it starts.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::run;
use stratavore_chaos::samples::{Samples, monotonic};
use stratavore_proto::v1;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;
use stratavore_proto::v1::project_service_client::ProjectServiceClient;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use tonic::transport::Channel;

use crate::bench::Figure;

/// Single launches per figure: enough that a single outlier does not determine the p99.
const LAUNCHES: usize = 200;
/// Launches in the throughput benchmark: a few seconds of work at the target rate.
const SUSTAINED: u32 = 4000;
/// Runners per request in the throughput benchmark, as a batch client would send them.
const BATCH: u32 = 50;
/// Requests in flight: enough to keep the commit pipeline full.
const IN_FLIGHT: u32 = 8;
/// How often a request is retried, with the same id, if a slow machine has not committed it in time.
const RETRIES: u32 = 5;
/// A project quota that no benchmark reaches.
pub(super) const MAX_RUNNERS: &str = "100000";

fn farm() -> LocalFarm {
    farm_with(&[])
}

/// Starts one node and one agent with `sections` added to the configuration, and creates the project `bench`.
pub(super) fn farm_with(sections: &[String]) -> LocalFarm {
    let farm = sections.iter().fold(Plan::default(), |plan, section| plan.configured(section)).start();
    let work = farm.work().to_string_lossy().into_owned();
    farm.cli(&["new", "bench", "--path", &work, "--max-runners", MAX_RUNNERS]).ok();
    farm
}

/// Waits for the timestamp that the probe writes when it starts, and returns it.
fn stamp(file: &Path) -> Duration {
    eventually("the child's timestamp", SOON, || {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().next().filter(|_| text.ends_with('\n'));
        line.and_then(|l| l.parse().ok()).map(Duration::from_nanos).ok_or("none yet")
    })
}

/// Measures `launch` from just before it is called to the child's first instruction.
fn measured(directory: &Path, launch: impl Fn(&Path)) -> Samples {
    measured_from(0, directory, launch)
}

fn measured_from(first: usize, directory: &Path, launch: impl Fn(&Path)) -> Samples {
    let mut samples = Samples::default();
    for at in first..first + LAUNCHES {
        let file = directory.join(format!("stamp-{at}"));
        let before = monotonic();
        launch(&file);
        samples.push(stamp(&file).saturating_sub(before));
    }
    samples
}

/// Measures the time from starting the CLI to the child's first instruction, compared with `tmux new-session`.
#[must_use]
pub fn through_the_cli() -> Vec<Figure> {
    let farm = farm();
    let probe = farm.binaries().probe().to_string_lossy().into_owned();
    let ours = measured(&farm.work(), |file| {
        let file = file.to_string_lossy();
        run(&mut farm.cli_command(&["launch", "bench", "--detach", "--", &probe, "stamp", &file])).ok();
    });
    let mut figures = vec![
        Figure::new("launch_cli_p50", ours.p50(), "ms", "<= 8.5 ms"),
        Figure::new("launch_cli_p99", ours.p99(), "ms", ""),
    ];
    figures.extend(in_tmux(&farm, &probe));
    figures
}

fn in_tmux(farm: &LocalFarm, probe: &str) -> Option<Figure> {
    let socket = farm.path("tmux");
    let tmux = |arguments: &[&str]| {
        let mut command = farm.command(Path::new("tmux"));
        command.arg("-S").arg(&socket).args(["-f", "/dev/null"]).args(arguments).output()
    };
    tmux(&["new-session", "-d", "sleep", "100000"]).ok().filter(|o| o.status.success())?;
    let directory = farm.path("tmux-stamps");
    std::fs::create_dir_all(&directory).ok()?;
    let theirs = measured(&directory, |file| {
        tmux(&["new-session", "-d", probe, "stamp", &file.to_string_lossy()]).ok();
    });
    tmux(&["kill-server"]).ok();
    Some(Figure::new("peer_tmux_new_session_p50", theirs.p50(), "ms", ""))
}

pub(super) fn request(count: u32, command: Vec<String>) -> v1::LaunchRunnersRequest {
    v1::LaunchRunnersRequest {
        request_id: uuid::Uuid::now_v7().to_string(),
        project: "bench".to_owned(),
        count,
        spec: Some(v1::RunnerSpec { command, tty: true, slots: 1, ..Default::default() }),
        ..Default::default()
    }
}

/// Measures launch latency through the API on an open connection. Each `turn` uses different timestamp files.
pub(super) fn through(farm: &LocalFarm, turn: usize) -> Samples {
    let runtime = api::runtime();
    let channel = runtime.block_on(api::connect(&farm.admin_context())).expect("connect to the API");
    let probe = farm.binaries().probe().to_string_lossy().into_owned();
    let client = RunnerServiceClient::new(channel);
    measured_from(turn * LAUNCHES, &farm.work(), |file| {
        let command = vec![probe.clone(), "stamp".to_owned(), file.to_string_lossy().into_owned()];
        let mut client = client.clone();
        runtime.block_on(client.launch_runners(request(1, command))).expect("launch through the API");
    })
}

/// Measures launch latency through the API, and the start-up time of shims.
#[must_use]
pub fn through_the_api() -> Vec<Figure> {
    let farm = farm();
    let samples = through(&farm, 0);
    vec![
        Figure::new("launch_api_p50", samples.p50(), "ms", "<= 5 ms"),
        Figure::new("launch_api_p99", samples.p99(), "ms", "<= 12 ms"),
    ]
    .into_iter()
    .chain(shims_ready(&farm.path("logs")))
    .collect()
}

/// Reads from the agent's log how long each shim took to start its command and answer on its socket.
fn shims_ready(logs: &Path) -> Vec<Figure> {
    const FIELD: &str = "ready_us";
    let mut samples = Samples::default();
    let mut found = 0;
    for log in std::fs::read_dir(logs).into_iter().flatten().flatten() {
        let text = std::fs::read_to_string(log.path()).unwrap_or_default();
        for (_, rest) in text.lines().filter_map(|line| line.split_once(FIELD)) {
            let digits = rest.trim_start_matches(|c: char| !c.is_ascii_digit());
            let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
            samples.push(Duration::from_micros(digits[..end].parse().expect("microseconds")));
            found += 1;
        }
    }
    // The last launch may not be in the log yet.
    assert!(found + 1 >= LAUNCHES, "{found} starts in the agent's log, expected {LAUNCHES}");
    vec![
        Figure::new("shim_spawn_ready_p50", samples.p50(), "ms", "< 10 ms"),
        Figure::new("shim_spawn_ready_p99", samples.p99(), "ms", ""),
    ]
}

/// Measures launches of /bin/true per second, from the first request to the last recorded exit.
#[must_use]
pub fn sustained() -> Vec<Figure> {
    let farm = farm();
    let runtime = api::runtime();
    let rate = runtime.block_on(async {
        let channel = api::connect(&farm.admin_context()).await.expect("connect to the API");
        let started = Instant::now();
        submit(&channel, SUSTAINED, BATCH).await;
        await_ended(&channel, SUSTAINED).await;
        f64::from(SUSTAINED) / started.elapsed().as_secs_f64()
    });
    let mut figures = vec![Figure::new("launches_sustained", rate, "1/s", ">= 500/s")];
    figures.extend(bare_spawns());
    figures
}

/// Launches `total` runners of `/bin/true`, `batch` per request, with several requests in flight.
///
/// # Panics
/// When a launch is refused.
pub(super) async fn submit(channel: &Channel, total: u32, batch: u32) {
    let left = Arc::new(AtomicU32::new(total / batch));
    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let (left, mut client) = (left.clone(), RunnerServiceClient::new(channel.clone()));
        workers.spawn(async move {
            while left.try_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1)).is_ok() {
                let request = request(batch, vec!["/bin/true".to_owned()]);
                let mut outcome = client.launch_runners(request.clone()).await;
                for _ in 0..RETRIES {
                    if outcome.as_ref().is_err_and(|status| status.code() == tonic::Code::Unavailable) {
                        outcome = client.launch_runners(request.clone()).await;
                    }
                }
                outcome.expect("launch a batch");
            }
        });
    }
    workers.join_all().await;
}

/// Creates the project that [`submit`] launches in.
pub(super) async fn project(channel: &Channel, path: &str) -> Result<(), tonic::Status> {
    let request = v1::CreateProjectRequest {
        request_id: uuid::Uuid::now_v7().to_string(),
        name: "bench".to_owned(),
        path: path.to_owned(),
        max_runners: MAX_RUNNERS.parse().unwrap_or(0),
        ..Default::default()
    };
    ProjectServiceClient::new(channel.clone()).create_project(request).await.map(|_| ())
}

async fn await_ended(channel: &Channel, total: u32) {
    /// The time limit, which is over ten times as long as the target rate needs.
    const BOUND: Duration = Duration::from_secs(120);
    let mut client = ClusterServiceClient::new(channel.clone());
    let deadline = Instant::now() + BOUND;
    loop {
        let status = client.get_status(v1::GetStatusRequest::default()).await.expect("status").into_inner();
        let ended = status.runners_by_state.get("terminated").copied().unwrap_or(0);
        if ended >= total {
            return;
        }
        assert!(Instant::now() < deadline, "only {ended} of {total} ended: {:?}", status.runners_by_state);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Measures a baseline for this machine: plain sequential spawns of /bin/true.
fn bare_spawns() -> Option<Figure> {
    const SPAWNS: u32 = 1000;
    let started = Instant::now();
    for _ in 0..SPAWNS {
        Command::new("/bin/true").status().ok()?;
    }
    Some(Figure::new("reference_bare_spawns", f64::from(SPAWNS) / started.elapsed().as_secs_f64(), "1/s", ""))
}
