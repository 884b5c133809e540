//! Removes the directories, with the output logs, of runners whose end the cluster has acknowledged. It enforces limits on their age,
//! number and total size, and removes the oldest ones when the disk is nearly full. A *marker* file in each directory records when the
//! end was acknowledged.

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

/// The time between two cleanup passes. The first comes one period after startup, when the agent is no longer busy reading the
/// directories.
const PERIOD: Duration = Duration::from_secs(600);

/// Interval between checks of the free space, which may bring a pass forward.
const DISK_CHECK_PERIOD: Duration = Duration::from_secs(5);

/// A marker whose modification time is off by this much was written before the clock was corrected.
const CLOCK_ERROR: Duration = Duration::from_secs(60);

/// How far one pass may advance the age cutoff, the time before which a directory counts as too old. This is one day per hour of real
/// time, so a clock that jumps ahead cannot delete everything at once (rule P4 in docs/protocol.md).
const CUTOFF_STEP_MAX: Duration = Duration::from_secs(4 * 3600);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The limits on the directories that are kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    age: Duration,
    count: usize,
    bytes: u64,
}

impl Limits {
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
    /// When the cluster acknowledged the end.
    acknowledged: SystemTime,
    /// The size of the runner's directory.
    bytes: u64,
}

/// Runs cleanup passes until the process ends, and reports each removed directory to `inputs`.
pub(crate) async fn run(dir: DataDir, limits: Limits, inputs: mpsc::Sender<Input>) {
    let mut cutoff = None;
    let disk = Disk::new(dir.root());
    let mut due = Instant::now() + PERIOD;
    loop {
        tokio::time::sleep(DISK_CHECK_PERIOD).await;
        let shortfall = disk.bytes_to_free();
        if shortfall == 0 && Instant::now() < due {
            continue;
        }
        due = Instant::now() + PERIOD;
        let dir = dir.clone();
        let outcome = tokio::task::spawn_blocking(move || pass(&dir, limits, shortfall, cutoff)).await;
        match outcome {
            Ok(Ok((removed, next_cutoff))) => {
                cutoff = next_cutoff;
                for key in removed {
                    if inputs.send(Input::DirectoryRemoved(key)).await.is_err() {
                        return;
                    }
                }
            }
            Ok(Err(error)) => warn!(%error, "ended runners cannot be listed"),
            Err(error) => warn!(%error, "a pass over ended runners failed"),
        }
    }
}

/// The runners whose directories a pass has removed, and the new age cutoff.
type Pass = (Vec<RunnerKey>, Option<SystemTime>);

fn pass(dir: &DataDir, limits: Limits, shortfall: u64, cutoff: Option<SystemTime>) -> io::Result<Pass> {
    let (mut ended, now) = (Vec::new(), Now::read());
    for key in keys(dir)? {
        let marker = dir.acknowledged(&key);
        if let Ok(acknowledged) = acknowledged_at(&marker, &now) {
            ended.push(Ended { acknowledged, bytes: size(&dir.runner(&key)), key });
        }
    }
    let (remove, cutoff) = plan(ended, limits, shortfall, cutoff, now.wall);
    let mut removed = Vec::new();
    for key in remove {
        match runner::remove_dir(&dir.runner(&key)) {
            Ok(()) => removed.push(key),
            Err(error) => warn!(runner = %key, %error, "an ended runner's directory cannot be removed"),
        }
    }
    if !removed.is_empty() {
        info!(removed = removed.len(), "old output removed");
    }
    Ok((removed, cutoff))
}

/// The current time, by the wall clock and by the clock that cannot be set.
#[derive(Debug)]
struct Now {
    wall: SystemTime,
    boot_id: String,
    /// The time since boot.
    boottime: Duration,
}

impl Now {
    fn read() -> Self {
        let boottime = Duration::from_nanos(clock::boottime_ns());
        Self { wall: SystemTime::now(), boot_id: boot_id(), boottime }
    }
}

/// The content of a new marker: the boot id and the milliseconds since boot.
pub(crate) fn marker_content() -> String {
    let Now { boot_id, boottime, .. } = Now::read();
    format!("{boot_id} {}\n", boottime.as_millis())
}

/// When an end was acknowledged: the marker's modification time. That is wrong if the clock had not been set yet after boot, so for a
/// marker of the current boot it is recomputed from the marker's content, and corrected on disk.
fn acknowledged_at(marker: &Path, now: &Now) -> io::Result<SystemTime> {
    let date = std::fs::metadata(marker)?.modified()?;
    let text = std::fs::read_to_string(marker)?;
    let since_boot = text.trim_end().split_once(' ').filter(|(boot_id, _)| *boot_id == now.boot_id);
    let Some(since_boot) = since_boot.and_then(|(_, ms)| ms.parse().ok()).map(Duration::from_millis) else {
        return Ok(date);
    };
    let Some(corrected) = now.wall.checked_sub(now.boottime.saturating_sub(since_boot)) else {
        return Ok(date);
    };
    let error = corrected.duration_since(date).unwrap_or_else(|early| early.duration());
    if error < CLOCK_ERROR {
        return Ok(date);
    }
    std::fs::File::open(marker)?.set_modified(corrected)?;
    Ok(corrected)
}

/// Returns the directories to remove, and the new age cutoff. `shortfall` is how many bytes a full disk needs, and `cutoff` is that of
/// the previous pass.
fn plan(
    mut ended: Vec<Ended>,
    limits: Limits,
    shortfall: u64,
    cutoff: Option<SystemTime>,
    now: SystemTime,
) -> (Vec<RunnerKey>, Option<SystemTime>) {
    ended.sort_by_key(|runner| std::cmp::Reverse(runner.acknowledged));
    let oldest = ended.last().map(|runner| runner.acknowledged);
    let cutoff_by_age = now.checked_sub(limits.age);
    let latest_allowed = cutoff.max(oldest).map(|from| from + CUTOFF_STEP_MAX);
    let cutoff = cutoff_by_age.min(latest_allowed);
    // The space that a full disk needs is freed from the oldest ones.
    let total = ended.iter().map(|runner| runner.bytes).fold(0, u64::saturating_add);
    let bytes_max =
        if shortfall == 0 { limits.bytes } else { limits.bytes.min(total.saturating_sub(shortfall)) };
    let mut bytes = 0_u64;
    let mut remove = Vec::new();
    for (newer_count, runner) in ended.into_iter().enumerate() {
        bytes = bytes.saturating_add(runner.bytes);
        let too_old = cutoff.is_some_and(|cutoff| runner.acknowledged < cutoff);
        if too_old || newer_count >= limits.count || bytes > bytes_max {
            remove.push(runner.key);
        }
    }
    (remove, cutoff)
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
    const LIMITS: Limits = Limits { age: Duration::from_secs(7 * 24 * 3600), count: 100, bytes: 1000 };

    fn ended(n: u64, ago: Duration, bytes: u64) -> Ended {
        let key = RunnerKey::new(&format!("{n:010}"), Epoch::new(1, n)).unwrap();
        Ended { key, acknowledged: now() - ago, bytes }
    }

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + 1000 * DAY
    }

    fn removed(ended: Vec<Ended>, limits: Limits) -> Vec<u64> {
        plan(ended, limits, 0, None, now()).0.iter().map(|key| key.epoch().index).collect()
    }

    #[test]
    fn age_count_and_size_are_each_limited() {
        assert_eq!(removed(vec![ended(1, 8 * DAY, 0), ended(2, 6 * DAY, 0)], LIMITS), [1]);
        let many = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 300)).collect::<Vec<_>>();
        assert_eq!(removed(many.clone(), Limits { count: 2, ..LIMITS }), [2, 3, 4]);
        assert_eq!(removed(many, LIMITS), [3, 4], "three of 300 bytes fit 1000");
    }

    #[test]
    fn a_full_disk_removes_the_oldest_until_enough_is_free() {
        let all: Vec<_> = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 100)).collect();
        let removed = |shortfall| {
            let (remove, _) = plan(all.clone(), LIMITS, shortfall, None, now());
            remove.iter().map(|key| key.epoch().index).collect::<Vec<_>>()
        };
        assert_eq!(removed(1), [4]);
        assert_eq!(removed(101), [3, 4]);
        assert_eq!(removed(10_000), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_marker_written_before_the_clock_was_set_is_corrected() {
        let temp = tempfile::tempdir().unwrap();
        let marker = temp.path().join("acknowledged");
        std::fs::write(&marker, marker_content()).unwrap();
        let long_ago = SystemTime::now() - 8 * DAY;
        std::fs::File::open(&marker).unwrap().set_modified(long_ago).unwrap();
        let age =
            |now: &Now| now.wall.duration_since(acknowledged_at(&marker, now).unwrap()).unwrap_or_default();
        assert!(age(&Now::read()) < HOUR, "it was made just now");
        // After a reboot only the modification time is available, and it has been corrected by then.
        let rebooted = Now { boot_id: "another".into(), ..Now::read() };
        assert!(age(&rebooted) < HOUR);
        std::fs::write(&marker, "").unwrap();
        std::fs::File::open(&marker).unwrap().set_modified(long_ago).unwrap();
        assert!(age(&Now::read()) > 7 * DAY, "a marker of the first release has its date alone");
    }

    #[test]
    fn a_clock_that_jumps_removes_four_hours_of_history_a_pass() {
        let jumped = now() + 400 * DAY;
        let all: Vec<Ended> = (0..48).map(|n| ended(n, HOUR * (48 - u32::try_from(n).unwrap()), 0)).collect();
        let (first, cutoff) = plan(all.clone(), LIMITS, 0, None, jumped);
        assert_eq!(first.len(), 4);
        let rest = all.into_iter().filter(|runner| !first.contains(&runner.key)).collect();
        assert_eq!(plan(rest, LIMITS, 0, cutoff, jumped).0.len(), 4);
    }
}
