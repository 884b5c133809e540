//! Handles memory pressure on this host.
//!
//! When memory is low, the host agent tells the cluster, which then starts no new runners here. When memory is critically low,
//! the host agent *parks* sessions: it stops their runners, and the cluster resumes the sessions later or on another host.
//!
//! Parking works without a connection to the cluster. The runner's exit is reported like any other exit, and the exit reason
//! tells the cluster to resume the session.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_proto::v1::RunnerState;
use stratavore_proto::v1::host_call::Call;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use super::core::Event;
use super::{Error, Sessions, run_blocking};
use crate::epoch::RunnerKey;
use crate::machine::memory::{
    MemoryGauge, MemoryLevel, NEXT_TO_PARK_SCORES, session_oom_score, set_oom_score,
};
use crate::runner::Client;
use crate::shim::fence::descendants::descendants;
use crate::shim::identity::Identity;

/// The exit reason of a parked session's runner.
pub(super) const EXIT_REASON: &str = "memory_pressure";
/// The fastest rate at which memory use is assumed to grow. The poll interval is the time that it would take to use up the
/// available memory at this rate, clamped to the two limits below.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Pressure is still reported for this long after memory was last low. That keeps this host closed to new runners until after
/// the cluster's first attempt to resume a parked session, so that the attempt goes to another host.
const PRESSURE_DURATION: Duration = Duration::from_secs(10);
/// How long to wait for a parked session to stop before parking the next session.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The cluster forgets the pressure whenever the host agent reconnects, so the report is repeated at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Determines the order in which sessions are parked: the lowest priority first, and for equal priorities the newest session
/// first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ParkingRank {
    pub(super) priority: i32,
    pub(super) created_ms: Reverse<i64>,
}

/// Checks the memory, reports pressure and parks sessions, for as long as the host agent runs.
pub(super) async fn run(sessions: Arc<Sessions>, gauge: MemoryGauge) {
    let (pressure, pressure_receiver) = watch::channel(false);
    tokio::spawn(report_pressure(Arc::clone(&sessions), pressure_receiver));
    let (mut last_low_at, mut stopping, mut next_to_park) = (None, BTreeMap::new(), Vec::new());
    loop {
        // List the sessions before measuring the memory. If a session is missing from the list because it has ended, the
        // measurement then already includes the memory that it freed.
        let running = running_sessions(&sessions);
        let (sessions_for_task, gauge, previous) =
            (Arc::clone(&sessions), gauge.clone(), std::mem::take(&mut next_to_park));
        // The first few sessions in parking order get the highest scores for the kernel's out-of-memory (OOM) killer.
        next_to_park = running
            .iter()
            .take(NEXT_TO_PARK_SCORES.len())
            .map(|(rank, key, _)| (*rank, key.clone()))
            .collect();
        let current = next_to_park.clone();
        let measurement = run_blocking(move || {
            if previous != current {
                update_oom_scores(&sessions_for_task, &previous, &current);
            }
            Ok(gauge.read())
        });
        // There is one reading for the machine, and one for each watched cgroup whose memory limit is less than the machine's
        // memory.
        let readings = measurement.await.unwrap_or_default();
        let levels = readings.iter().map(|memory| memory.level(sessions.config.memory_reserve_percent));
        let level = levels.max().unwrap_or(MemoryLevel::Enough);
        let available = readings.iter().map(|memory| memory.available).min().unwrap_or(u64::MAX);
        last_low_at = (level >= MemoryLevel::Low).then(Instant::now).or(last_low_at);
        let is_under_pressure = last_low_at.is_some_and(|at| at.elapsed() < PRESSURE_DURATION);
        pressure.send_if_modified(|value| std::mem::replace(value, is_under_pressure) != is_under_pressure);
        stopping.retain(|key, _| running.iter().any(|(_, other, _)| other == key));
        if level >= MemoryLevel::Critical {
            // `Exhausted` is the level above `Critical`. At that level, sessions get no time to shut down.
            let force = level == MemoryLevel::Exhausted;
            park_next_session(&sessions, &running, &mut stopping, force, available);
        }
        let interval = Duration::from_millis(available / GROWTH_BYTES_PER_MS)
            .clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        tokio::time::sleep(if running.is_empty() { interval.max(POLL_INTERVAL_MAX / 2) } else { interval })
            .await;
    }
}

/// The sessions whose processes are running, in parking order. Each `Client` is the connection to the runner's shim.
fn running_sessions(sessions: &Sessions) -> Vec<(ParkingRank, RunnerKey, Client)> {
    let is_running = |client: &Client| {
        !matches!(client.observation().state(), RunnerState::Terminated | RunnerState::Failed)
    };
    let with_client = |(runner, rank): (&String, &ParkingRank)| {
        let key = runner.parse().ok()?;
        let client = sessions.registry.client(&key).filter(is_running)?;
        Some((*rank, key, client))
    };
    // `parking_ranks` holds the parking rank of each session, by runner.
    let mut running: Vec<_> = sessions.parking_ranks.lock().iter().filter_map(with_client).collect();
    running.sort_by_key(|(rank, ..)| *rank);
    running
}

/// Parks the next session. Sessions are parked one at a time, because stopping one might free enough memory. `stopping` holds the
/// sessions that were asked to stop, each with the time of that request. `available_bytes` is only logged.
///
/// If a session was asked to stop less than [`STOP_TIMEOUT`] ago, no other session is parked yet. With `force`, a session is
/// killed at once: the one that is still stopping if there is one, and otherwise the next one.
fn park_next_session(
    sessions: &Sessions,
    running: &[(ParkingRank, RunnerKey, Client)],
    stopping: &mut BTreeMap<RunnerKey, Instant>,
    force: bool,
    available_bytes: u64,
) {
    let still_stopping =
        running.iter().find(|(_, key, _)| stopping.get(key).is_some_and(|at| at.elapsed() < STOP_TIMEOUT));
    let next = || running.iter().find(|(_, key, _)| !stopping.contains_key(key));
    let Some((_, key, client)) = still_stopping.or_else(next).filter(|_| force || still_stopping.is_none())
    else {
        return;
    };
    stopping.entry(key.clone()).or_insert_with(|| {
        warn!(runner = %key, available_mib = available_bytes >> 20, "memory is low, so this session is parked");
        Instant::now()
    });
    let runner = key.to_string();
    if let Some(run) = sessions.active_runs.lock().values().find(|run| run.plan.runner == runner) {
        return run.observe(Event::MemoryShort { force });
    }
    // The session is still being prepared.
    let client = client.clone();
    // Send the request in a separate task, so that an unresponsive shim does not delay the next memory check.
    tokio::spawn(async move { client.stop(force, EXIT_REASON).await });
}

/// Raises the OOM scores of the sessions in `next_to_park`, so that the kernel kills them first if memory runs out before they
/// are parked. `previous` is the list from the last call. Sessions that are no longer listed get their normal score back. This
/// function blocks.
fn update_oom_scores(
    sessions: &Sessions,
    previous: &[(ParkingRank, RunnerKey)],
    next_to_park: &[(ParkingRank, RunnerKey)],
) {
    let no_longer_listed = previous
        .iter()
        .filter(|session| !next_to_park.contains(session))
        .map(|(rank, key)| (key, session_oom_score(rank.priority)));
    for (key, score) in
        no_longer_listed.chain(next_to_park.iter().map(|(_, key)| key).zip(NEXT_TO_PARK_SCORES))
    {
        // Use the shim's recorded pid only while there is a client for that shim. If the shim has exited, its pid might belong to
        // another process by now.
        // `Identity::read` reads that pid from the runner's directory.
        if sessions.registry.client(key).is_some()
            && let Ok(Some(shim)) = Identity::read(&sessions.registry.data_dir().epoch_dir(key))
        {
            // The second pass finds processes that were forked during the first pass.
            for _ in 0..2 {
                descendants(shim.pid).into_iter().for_each(|pid| set_oom_score(pid, score));
            }
        }
    }
}

/// Tells the cluster about each change in `pressure`. The report that there is pressure is repeated for as long as the pressure
/// lasts. The report that the pressure has ended is repeated until the cluster answers.
async fn report_pressure(sessions: Arc<Sessions>, mut pressure: watch::Receiver<bool>) {
    // The calls of `gateway` normally name a session and an epoch, but these calls concern the whole host.
    let (no_session, no_epoch) = ("", 0);
    let gateway = sessions.gateway(no_session, no_epoch);
    while pressure.changed().await.is_ok() {
        loop {
            let is_under_pressure = *pressure.borrow_and_update();
            let answer =
                timeout(REPORT_INTERVAL, gateway.call_once(Call::MemoryPressure(is_under_pressure))).await;
            if !is_under_pressure && !matches!(answer, Err(_) | Ok(Err(Error::Transient(_)))) {
                break;
            }
            timeout(REPORT_INTERVAL, pressure.changed()).await.ok();
        }
    }
}
