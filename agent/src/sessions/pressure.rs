//! Handles memory pressure on this host. When memory is low, the agent tells the cluster, which then places no runner here. When it
//! is critical, the agent parks sessions: it stops them so that they continue later or elsewhere.
//!
//! Parking needs no node. The runner's end is reported like any other, and the cluster sees from its reason that the session must
//! continue.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_proto::v1::RunnerState;
use stratavore_proto::v1::host_call::Call;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use super::{Error, Sessions, blocking, locked};
use crate::epoch::RunnerKey;
use crate::host_memory::{FIRST_SCORES, Gauge, Level, session_score, set_score};
use crate::runner::Client;
use crate::shim::fence::descendants::descendants;
use crate::shim::identity::Identity;

/// The reason that is reported for the end of a parked session's runner.
const REASON: &str = "memory_pressure";
/// The assumed worst growth of memory use. The next check comes before the available memory could be used up at this rate.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Pressure is reported for this long after the last low reading. That is longer than the cluster's first delay before it restarts a
/// parked session, so the session goes to another host.
const PRESSURE_DURATION: Duration = Duration::from_secs(10);
/// A session that has not ended in this time no longer delays parking the next one.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The cluster forgets the pressure whenever the agent reconnects, so the report is repeated at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The session with the lowest rank is parked first: the lowest priority, and within a priority the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) priority: i32,
    pub(super) created_ms: Reverse<i64>,
}

/// Checks the memory, reports pressure and parks sessions, for as long as the agent runs. `gauge` measures the memory.
pub(super) async fn run(sessions: Arc<Sessions>, gauge: Gauge) {
    let (pressure, pressure_receiver) = watch::channel(false);
    tokio::spawn(report_pressure(Arc::clone(&sessions), pressure_receiver));
    let (mut last_low_at, mut stopping, mut next_to_park) = (None, BTreeMap::new(), Vec::new());
    loop {
        // The sessions are listed before the memory is read, so that the reading includes what ended sessions have released.
        let running = running(&sessions);
        let (task_sessions, gauge, previous) =
            (Arc::clone(&sessions), gauge.clone(), std::mem::take(&mut next_to_park));
        // The first few sessions in parking order get the highest OOM scores, `FIRST_SCORES`.
        next_to_park =
            running.iter().take(FIRST_SCORES.len()).map(|(rank, key, _)| (*rank, key.clone())).collect();
        let current = next_to_park.clone();
        let read = blocking(move || {
            if previous != current {
                rescore(&task_sessions, &previous, &current);
            }
            Ok(gauge.read())
        });
        // There is one reading for the machine, and one for each control group with a lower limit.
        let readings = read.await.unwrap_or_default();
        let levels = readings.iter().map(|memory| memory.level(sessions.config.memory_reserve_percent));
        let level = levels.max().unwrap_or(Level::Enough);
        let available = readings.iter().map(|memory| memory.available).min().unwrap_or(u64::MAX);
        last_low_at = (level >= Level::Low).then(Instant::now).or(last_low_at);
        let is_under_pressure = last_low_at.is_some_and(|at| at.elapsed() < PRESSURE_DURATION);
        pressure.send_if_modified(|was| std::mem::replace(was, is_under_pressure) != is_under_pressure);
        stopping.retain(|key, _| running.iter().any(|(_, other, _)| other == key));
        if level >= Level::Critical {
            let force = level == Level::Exhausted;
            park(&running, &mut stopping, force, available);
        }
        let interval = Duration::from_millis(available / GROWTH_BYTES_PER_MS)
            .clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        tokio::time::sleep(if running.is_empty() { interval.max(POLL_INTERVAL_MAX / 2) } else { interval })
            .await;
    }
}

/// The sessions whose processes are running, in parking order. Each `Client` is the connection to the runner's *shim*, the process
/// that supervises it.
fn running(sessions: &Sessions) -> Vec<(Rank, RunnerKey, Client)> {
    let is_running = |client: &Client| {
        !matches!(client.observation().state(), RunnerState::Terminated | RunnerState::Failed)
    };
    let with_client = |(runner, rank): (&String, &Rank)| {
        let key = runner.parse().ok()?;
        let client = sessions.registry.client(&key).filter(is_running)?;
        Some((*rank, key, client))
    };
    let mut running: Vec<_> = locked(&sessions.ranks).iter().filter_map(with_client).collect();
    running.sort_by_key(|(rank, ..)| *rank);
    running
}

/// Parks one session at a time, since one may free enough. `stopping` holds the sessions that were asked to stop, each with the time
/// of that request. `force` kills the session at once, even one that is already stopping. `available` is in bytes, and is only logged.
fn park(
    running: &[(Rank, RunnerKey, Client)],
    stopping: &mut BTreeMap<RunnerKey, Instant>,
    force: bool,
    available: u64,
) {
    let ending =
        running.iter().find(|(_, key, _)| stopping.get(key).is_some_and(|at| at.elapsed() < STOP_TIMEOUT));
    let next = || running.iter().find(|(_, key, _)| !stopping.contains_key(key));
    let Some((_, key, client)) = ending.or_else(next).filter(|_| force || ending.is_none()) else { return };
    stopping.entry(key.clone()).or_insert_with(|| {
        warn!(runner = %key, available_mib = available >> 20, "memory is low, so this session is parked");
        Instant::now()
    });
    let client = client.clone();
    // The runner's shim may not respond, and must not delay the next check.
    tokio::spawn(async move { client.stop(force, REASON).await });
}

/// Sets OOM scores so that the kernel, if it must act before this loop does, kills the sessions that would be parked next. Sessions
/// that are only in `before`, the previous such list, get their normal score back. This function blocks.
fn rescore(sessions: &Sessions, before: &[(Rank, RunnerKey)], next_to_park: &[(Rank, RunnerKey)]) {
    let former = before
        .iter()
        .filter(|session| !next_to_park.contains(session))
        .map(|(rank, key)| (key, session_score(rank.priority)));
    for (key, score) in former.chain(next_to_park.iter().map(|(_, key)| key).zip(FIRST_SCORES)) {
        // The pid of a shim that has exited may have been reused.
        if sessions.registry.client(key).is_some()
            && let Ok(Some(shim)) = Identity::read(&sessions.registry.dir().runner(key))
        {
            // The second pass finds what was forked during the first.
            for _ in 0..2 {
                descendants(shim.pid).into_iter().for_each(|pid| set_score(pid, score));
            }
        }
    }
}

/// Tells the cluster of each change in `pressure`. Pressure is reported repeatedly while it lasts, and its end until a node answers.
async fn report_pressure(sessions: Arc<Sessions>, mut pressure: watch::Receiver<bool>) {
    // The gateway makes calls to the node that this host is connected to. These calls belong to no session.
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
