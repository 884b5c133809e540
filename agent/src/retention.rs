//! Removes the directories of ended, acknowledged runners: by age, by number, by size, and the oldest ones when the disk runs
//! full.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::adopt::keys;
use crate::clock;
use crate::config::AgentSection;
use crate::data_dir::DataDir;
use crate::disk::Disk;
use crate::epoch::RunnerKey;
use crate::host::boot_id;
use crate::runner;
use crate::shell::Input;

/// Between two passes; the first comes one period after the start, out of the way of adoption.
const PERIOD: Duration = Duration::from_secs(600);

/// Interval between checks of the free space, which may bring a pass forward.
const LOOK_PERIOD: Duration = Duration::from_secs(5);

/// A timestamp that is this far off came from a clock that has been set since.
const CLOCK_ERROR: Duration = Duration::from_secs(60);

/// P4: one day of history per real hour, so a clock that jumps cannot empty the host.
const HISTORY_PER_PASS: Duration = Duration::from_secs(4 * 3600);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// How much may stay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    age: Duration,
    count: usize,
    bytes: u64,
}

impl Bounds {
    pub(crate) fn of(config: &AgentSection) -> Self {
        Self {
            age: DAY.saturating_mul(config.retain_days),
            count: config.retain_runners as usize,
            bytes: config.retain_bytes,
        }
    }
}

/// One ended runner.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Ended {
    key: RunnerKey,
    acknowledged: SystemTime,
    bytes: u64,
}

/// Passes until the process ends.
pub(crate) async fn run(dir: DataDir, bounds: Bounds, inputs: mpsc::Sender<Input>) {
    let mut horizon = None;
    let disk = Disk::new(dir.root());
    let mut due = Instant::now() + PERIOD;
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        let lacking = disk.lacks();
        if lacking == 0 && Instant::now() < due {
            continue;
        }
        due = Instant::now() + PERIOD;
        let dir = dir.clone();
        let pass = tokio::task::spawn_blocking(move || pass(&dir, bounds, lacking, horizon)).await;
        match pass {
            Ok(Ok((removed, next))) => {
                horizon = next;
                for key in removed {
                    if inputs.send(Input::Forgotten(key)).await.is_err() {
                        return;
                    }
                }
            }
            Ok(Err(error)) => warn!(%error, "ended runners cannot be listed"),
            Err(error) => warn!(%error, "a pass over ended runners failed"),
        }
    }
}

type Pass = (Vec<RunnerKey>, Option<SystemTime>);

fn pass(dir: &DataDir, bounds: Bounds, lacking: u64, horizon: Option<SystemTime>) -> io::Result<Pass> {
    let (mut ended, now) = (Vec::new(), Now::read());
    for key in keys(dir)? {
        if let Ok(acknowledged) = dated(&dir.acknowledged(&key), &now) {
            ended.push(Ended { acknowledged, bytes: size(&dir.runner(&key)), key });
        }
    }
    let (remove, horizon) = plan(ended, bounds, lacking, horizon, now.wall);
    let mut removed = Vec::new();
    for key in remove {
        match runner::forget(&dir.runner(&key)) {
            Ok(()) => removed.push(key),
            Err(error) => warn!(runner = %key, %error, "an ended runner's directory cannot be removed"),
        }
    }
    if !removed.is_empty() {
        info!(removed = removed.len(), "old output removed");
    }
    Ok((removed, horizon))
}

/// The current time, by the wall clock and by the clock that cannot be set.
#[derive(Debug)]
struct Now {
    wall: SystemTime,
    boot_id: String,
    boottime: Duration,
}

impl Now {
    fn read() -> Self {
        let boottime = Duration::from_nanos(clock::boottime_ns());
        Self { wall: SystemTime::now(), boot_id: boot_id(), boottime }
    }
}

/// A marker's content besides its date: the boot in which it was created, and the time since that boot.
pub(crate) fn stamp() -> String {
    let Now { boot_id, boottime, .. } = Now::read();
    format!("{boot_id} {}\n", boottime.as_millis())
}

/// When an end was acknowledged. A clock that is behind at boot gives wrong dates until it is set: within the same boot the date is
/// corrected, so that age counts from the real time.
fn dated(marker: &Path, now: &Now) -> io::Result<SystemTime> {
    let date = std::fs::metadata(marker)?.modified()?;
    let text = std::fs::read_to_string(marker)?;
    let made = text.trim_end().split_once(' ').filter(|(boot_id, _)| *boot_id == now.boot_id);
    let Some(made) = made.and_then(|(_, ms)| ms.parse().ok()).map(Duration::from_millis) else {
        return Ok(date);
    };
    let Some(right) = now.wall.checked_sub(now.boottime.saturating_sub(made)) else { return Ok(date) };
    let error = right.duration_since(date).unwrap_or_else(|early| early.duration());
    if error < CLOCK_ERROR {
        return Ok(date);
    }
    std::fs::File::open(marker)?.set_modified(right)?;
    Ok(right)
}

/// The directories to remove, and the time up to which history has now expired by age.
fn plan(
    mut ended: Vec<Ended>,
    bounds: Bounds,
    lacking: u64,
    horizon: Option<SystemTime>,
    now: SystemTime,
) -> (Vec<RunnerKey>, Option<SystemTime>) {
    ended.sort_by_key(|one| std::cmp::Reverse(one.acknowledged));
    let oldest = ended.last().map(|one| one.acknowledged);
    let wanted = now.checked_sub(bounds.age);
    let reachable = horizon.max(oldest).map(|from| from + HISTORY_PER_PASS);
    let horizon = wanted.min(reachable);
    // The space that a full disk needs is freed from the oldest ones.
    let all = ended.iter().map(|one| one.bytes).fold(0, u64::saturating_add);
    let room = if lacking == 0 { bounds.bytes } else { bounds.bytes.min(all.saturating_sub(lacking)) };
    let mut bytes = 0_u64;
    let mut remove = Vec::new();
    for (newer, one) in ended.into_iter().enumerate() {
        bytes = bytes.saturating_add(one.bytes);
        let too_old = horizon.is_some_and(|horizon| one.acknowledged < horizon);
        if too_old || newer >= bounds.count || bytes > room {
            remove.push(one.key);
        }
    }
    (remove, horizon)
}

fn size(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => size(&entry.path()),
            Ok(meta) => meta.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::epoch::Epoch;

    const HOUR: Duration = Duration::from_secs(3600);
    const BOUNDS: Bounds = Bounds { age: Duration::from_secs(7 * 24 * 3600), count: 100, bytes: 1000 };

    fn ended(n: u64, ago: Duration, bytes: u64) -> Ended {
        let key = RunnerKey::new(&format!("{n:010}"), Epoch::new(1, n)).unwrap();
        Ended { key, acknowledged: now() - ago, bytes }
    }

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + 1000 * DAY
    }

    fn removed(ended: Vec<Ended>, bounds: Bounds) -> Vec<u64> {
        plan(ended, bounds, 0, None, now()).0.iter().map(|key| key.epoch().index).collect()
    }

    #[test]
    fn age_number_and_size_each_bound() {
        assert_eq!(removed(vec![ended(1, 8 * DAY, 0), ended(2, 6 * DAY, 0)], BOUNDS), [1]);
        let many = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 300)).collect::<Vec<_>>();
        assert_eq!(removed(many.clone(), Bounds { count: 2, ..BOUNDS }), [2, 3, 4]);
        assert_eq!(removed(many, BOUNDS), [3, 4], "three of 300 bytes fit 1000");
    }

    #[test]
    fn a_full_disk_takes_the_oldest_as_far_as_it_needs() {
        let all: Vec<_> = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 100)).collect();
        let removed = |lacking| {
            let (remove, _) = plan(all.clone(), BOUNDS, lacking, None, now());
            remove.iter().map(|key| key.epoch().index).collect::<Vec<_>>()
        };
        assert_eq!(removed(1), [4]);
        assert_eq!(removed(101), [3, 4]);
        assert_eq!(removed(10_000), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_date_of_a_late_clock_is_put_right() {
        let place = tempfile::tempdir().unwrap();
        let marker = place.path().join("acknowledged");
        std::fs::write(&marker, stamp()).unwrap();
        let late = SystemTime::now() - 8 * DAY;
        std::fs::File::open(&marker).unwrap().set_modified(late).unwrap();
        let age = |now: &Now| now.wall.duration_since(dated(&marker, now).unwrap()).unwrap_or_default();
        assert!(age(&Now::read()) < HOUR, "it was made just now");
        // In another boot there is only the date, which is right by then.
        let rebooted = Now { boot_id: "another".into(), ..Now::read() };
        assert!(age(&rebooted) < HOUR);
        std::fs::write(&marker, "").unwrap();
        std::fs::File::open(&marker).unwrap().set_modified(late).unwrap();
        assert!(age(&Now::read()) > 7 * DAY, "a marker of the first release has its date alone");
    }

    #[test]
    fn a_clock_that_jumps_removes_four_hours_of_history_a_pass() {
        let jumped = now() + 400 * DAY;
        let all: Vec<Ended> = (0..48).map(|n| ended(n, HOUR * (48 - u32::try_from(n).unwrap()), 0)).collect();
        let (first, horizon) = plan(all.clone(), BOUNDS, 0, None, jumped);
        assert_eq!(first.len(), 4);
        let rest = all.into_iter().filter(|one| !first.contains(&one.key)).collect();
        assert_eq!(plan(rest, BOUNDS, 0, horizon, jumped).0.len(), 4);
    }
}
