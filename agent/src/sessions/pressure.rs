//! Handles memory pressure: reports it to the cluster, so that it places nothing here, and then parks sessions. Parking needs no node:
//! the end is reported like any other, and the cluster infers from its reason that the session continues.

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

const REASON: &str = "memory_pressure";
/// The next check comes before the available memory could be used up at this rate.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
const LOOK_MIN: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(2);
/// Pressure lasts this long after the last low reading: longer than a parked session first waits, so that it tries another host.
const HOLD: Duration = Duration::from_secs(10);
/// A session that has not ended in this time no longer delays parking the next one.
const ENDING: Duration = Duration::from_secs(5);
/// A hello clears the pressure, so it is reported repeatedly.
const TELL_AGAIN: Duration = Duration::from_secs(3);

/// The lowest rank is parked first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) priority: i32,
    pub(super) created_ms: Reverse<i64>,
}

/// Runs for the agent's life.
pub(super) async fn run(sessions: Arc<Sessions>, gauge: Gauge) {
    let (pressed, told) = watch::channel(false);
    tokio::spawn(tell(Arc::clone(&sessions), told));
    let (mut low_at, mut asked, mut first) = (None, BTreeMap::new(), Vec::new());
    loop {
        // Before the reading: sessions that have ended by now have released their memory.
        let running = running(&sessions);
        let (own, gauge, before) = (Arc::clone(&sessions), gauge.clone(), std::mem::take(&mut first));
        first = running.iter().take(FIRST_SCORES.len()).map(|(rank, key, _)| (*rank, key.clone())).collect();
        let now_first = first.clone();
        let read = blocking(move || {
            if before != now_first {
                rescore(&own, &before, &now_first);
            }
            Ok(gauge.read())
        });
        let readings = read.await.unwrap_or_default();
        let levels = readings.iter().map(|memory| memory.level(sessions.config.memory_reserve_percent));
        let level = levels.max().unwrap_or(Level::Enough);
        let available = readings.iter().map(|memory| memory.available).min().unwrap_or(u64::MAX);
        low_at = (level >= Level::Low).then(Instant::now).or(low_at);
        let is_pressed = low_at.is_some_and(|at| at.elapsed() < HOLD);
        pressed.send_if_modified(|was| std::mem::replace(was, is_pressed) != is_pressed);
        asked.retain(|key, _| running.iter().any(|(_, other, _)| other == key));
        if level >= Level::Critical {
            park(&running, &mut asked, level == Level::Exhausted, available);
        }
        let look = Duration::from_millis(available / GROWTH_BYTES_PER_MS).clamp(LOOK_MIN, LOOK_MAX);
        tokio::time::sleep(if running.is_empty() { look.max(LOOK_MAX / 2) } else { look }).await;
    }
}

/// The sessions whose processes are running, in parking order.
fn running(sessions: &Sessions) -> Vec<(Rank, RunnerKey, Client)> {
    let lives = |client: &Client| {
        !matches!(client.observation().state(), RunnerState::Terminated | RunnerState::Failed)
    };
    let with_client = |(runner, rank): (&String, &Rank)| {
        let key = runner.parse().ok()?;
        let client = sessions.registry.client(&key).filter(lives)?;
        Some((*rank, key, client))
    };
    let mut running: Vec<_> = locked(&sessions.ranks).iter().filter_map(with_client).collect();
    running.sort_by_key(|(rank, ..)| *rank);
    running
}

/// One at a time, since one may be enough.
fn park(
    running: &[(Rank, RunnerKey, Client)],
    asked: &mut BTreeMap<RunnerKey, Instant>,
    force: bool,
    available: u64,
) {
    let ending = running.iter().find(|(_, key, _)| asked.get(key).is_some_and(|at| at.elapsed() < ENDING));
    let next = || running.iter().find(|(_, key, _)| !asked.contains_key(key));
    let Some((_, key, client)) = ending.or_else(next).filter(|_| force || ending.is_none()) else { return };
    asked.entry(key.clone()).or_insert_with(|| {
        warn!(runner = %key, available_mib = available >> 20, "memory runs short, so this session is parked");
        Instant::now()
    });
    let client = client.clone();
    // An unresponsive shim must not delay the next check.
    tokio::spawn(async move { client.stop(force, REASON).await });
}

/// Makes the kernel prefer the sessions that would be parked next, in case it has to be quicker than this loop. Blocks.
fn rescore(sessions: &Sessions, before: &[(Rank, RunnerKey)], first: &[(Rank, RunnerKey)]) {
    let former =
        before.iter().filter(|it| !first.contains(it)).map(|(rank, key)| (key, session_score(rank.priority)));
    for (key, score) in former.chain(first.iter().map(|(_, key)| key).zip(FIRST_SCORES)) {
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

async fn tell(sessions: Arc<Sessions>, mut pressed: watch::Receiver<bool>) {
    let gateway = sessions.gateway("", 0);
    while pressed.changed().await.is_ok() {
        loop {
            let is_pressed = *pressed.borrow_and_update();
            let answer = timeout(TELL_AGAIN, gateway.once(Call::MemoryPressure(is_pressed))).await;
            if !is_pressed && !matches!(answer, Err(_) | Ok(Err(Error::Passing(_)))) {
                break;
            }
            timeout(TELL_AGAIN, pressed.changed()).await.ok();
        }
    }
}
