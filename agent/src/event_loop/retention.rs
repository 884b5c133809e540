//! Cleans up the directories of ended runners on this host. Each start of a runner has its own directory, which holds the output
//! log. Once the cluster has acknowledged that a runner has ended, the directory gets a *marker* file, which records the time.
//! Only directories with a marker are removed. This module limits their age, number and total size, and also removes the oldest
//! directories when the disk is nearly full.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::config::AgentSection;
use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::event_loop::Input;
use crate::event_loop::adopt::list_epochs;
use crate::machine::clock;
use crate::machine::disk::Disk;
use crate::machine::facts::boot_id;
use crate::runner;

/// The time between two cleanup passes. The first pass is also delayed by this time, because right after startup the host agent is
/// busy reading the runners' directories.
const PASS_PERIOD: Duration = Duration::from_secs(600);

/// The time between two checks of the free disk space. If the disk is nearly full, a pass starts at once.
const DISK_CHECK_PERIOD: Duration = Duration::from_secs(5);

/// A marker's modification time is corrected if it is wrong by at least this much. See [`read_acknowledgement_time`].
const CLOCK_ERROR_TOLERANCE: Duration = Duration::from_secs(60);

/// A directory is too old if its marker dates from before the *age cutoff*. If the clock jumps ahead, all directories could become
/// too old at once (rule P4 in docs/internals/protocol.md). So one pass advances the cutoff by at most this step. At six passes per hour,
/// that makes one day per hour.
const CUTOFF_STEP_MAX: Duration = Duration::from_secs(4 * 3600);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The limits on the directories that are kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    age_max: Duration,
    count_max: usize,
    bytes_max: u64,
}

impl Limits {
    pub(crate) fn from_config(config: &AgentSection) -> Self {
        Self {
            age_max: DAY.saturating_mul(config.retain_days),
            count_max: config.retain_runners as usize,
            bytes_max: config.retain_bytes,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct EndedRunner {
    key: RunnerKey,
    /// When the cluster acknowledged that the runner has ended.
    acknowledged_at: SystemTime,
    /// The size of the runner's directory.
    bytes: u64,
}

/// Runs cleanup passes until the process ends, and reports each removed directory to the host agent's main loop through `inputs`.
pub(crate) async fn run(dir: DataDir, limits: Limits, inputs: mpsc::Sender<Input>) {
    let mut cutoff = None;
    let disk = Disk::new(dir.root());
    let mut next_pass_at = Instant::now() + PASS_PERIOD;
    loop {
        tokio::time::sleep(DISK_CHECK_PERIOD).await;
        let shortfall = disk.bytes_to_free();
        if shortfall == 0 && Instant::now() < next_pass_at {
            continue;
        }
        next_pass_at = Instant::now() + PASS_PERIOD;
        let dir = dir.clone();
        let outcome = tokio::task::spawn_blocking(move || run_pass(&dir, limits, shortfall, cutoff)).await;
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
            Err(error) => warn!(%error, "the cleanup of ended runners failed"),
        }
    }
}

/// The runners whose directories a pass has removed, and the new age cutoff.
type PassOutcome = (Vec<RunnerKey>, Option<SystemTime>);

fn run_pass(
    dir: &DataDir,
    limits: Limits,
    shortfall: u64,
    cutoff: Option<SystemTime>,
) -> io::Result<PassOutcome> {
    let (mut ended, now) = (Vec::new(), Now::read());
    // Each epoch has its own directory, which `key` identifies.
    for key in list_epochs(dir)? {
        let marker = dir.acknowledged_marker(&key);
        if let Ok(acknowledged_at) = read_acknowledgement_time(&marker, &now) {
            ended.push(EndedRunner { acknowledged_at, bytes: dir_size(&dir.epoch_dir(&key)), key });
        }
    }
    let (to_remove, cutoff) = plan_removals(ended, limits, shortfall, cutoff, now.wall);
    let mut removed = Vec::new();
    for key in to_remove {
        match runner::remove_dir(&dir.epoch_dir(&key)) {
            Ok(()) => removed.push(key),
            Err(error) => warn!(runner = %key, %error, "an ended runner's directory cannot be removed"),
        }
    }
    if !removed.is_empty() {
        info!(removed = removed.len(), "old output removed");
    }
    Ok((removed, cutoff))
}

/// The current time, both as wall-clock time and as time since boot. Setting the clock does not affect the time since boot.
#[derive(Debug)]
struct Now {
    wall: SystemTime,
    boot_id: String,
    since_boot: Duration,
}

impl Now {
    fn read() -> Self {
        let since_boot = Duration::from_nanos(clock::boottime_ns());
        Self { wall: SystemTime::now(), boot_id: boot_id(), since_boot }
    }
}

/// Returns when the cluster acknowledged that a runner has ended. Normally that is the marker's modification time. But the
/// modification time is wrong if the marker was written soon after boot, before the clock was set. For a marker of the current
/// boot, the time is therefore recomputed from the marker's content, and a wrong modification time is corrected on disk.
fn read_acknowledgement_time(marker: &Path, now: &Now) -> io::Result<SystemTime> {
    let modified = std::fs::metadata(marker)?.modified()?;
    let text = std::fs::read_to_string(marker)?;
    let fields = text.trim_end().split_once(' ').filter(|(boot_id, _)| *boot_id == now.boot_id);
    let Some(written_since_boot) = fields.and_then(|(_, ms)| ms.parse().ok()).map(Duration::from_millis)
    else {
        return Ok(modified);
    };
    let Some(corrected) = now.wall.checked_sub(now.since_boot.saturating_sub(written_since_boot)) else {
        return Ok(modified);
    };
    let clock_error = corrected.duration_since(modified).unwrap_or_else(|early| early.duration());
    if clock_error < CLOCK_ERROR_TOLERANCE {
        return Ok(modified);
    }
    std::fs::File::open(marker)?.set_modified(corrected)?;
    Ok(corrected)
}

/// Returns the runners whose directories must be removed, and the new age cutoff. `shortfall` is how many bytes must be freed
/// because the disk is nearly full. `cutoff` is the age cutoff of the previous pass.
fn plan_removals(
    mut ended: Vec<EndedRunner>,
    limits: Limits,
    shortfall: u64,
    cutoff: Option<SystemTime>,
    now: SystemTime,
) -> (Vec<RunnerKey>, Option<SystemTime>) {
    ended.sort_by_key(|runner| std::cmp::Reverse(runner.acknowledged_at));
    let oldest = ended.last().map(|runner| runner.acknowledged_at);
    let cutoff_by_age = now.checked_sub(limits.age_max);
    // The new cutoff is at most `CUTOFF_STEP_MAX` after the previous cutoff or after `oldest`, whichever is later. If there is no
    // previous cutoff, the step starts at `oldest`.
    let latest_allowed = cutoff.max(oldest).map(|from| from + CUTOFF_STEP_MAX);
    let cutoff = cutoff_by_age.min(latest_allowed);
    // To free `shortfall` bytes, lower the size limit. The loop below adds up the sizes from the newest directory to the oldest, so
    // it is the oldest that exceed the limit.
    let total = ended.iter().map(|runner| runner.bytes).fold(0, u64::saturating_add);
    let bytes_max =
        if shortfall == 0 { limits.bytes_max } else { limits.bytes_max.min(total.saturating_sub(shortfall)) };
    let mut bytes = 0_u64;
    let mut to_remove = Vec::new();
    for (newer_count, runner) in ended.into_iter().enumerate() {
        bytes = bytes.saturating_add(runner.bytes);
        let too_old = cutoff.is_some_and(|cutoff| runner.acknowledged_at < cutoff);
        if too_old || newer_count >= limits.count_max || bytes > bytes_max {
            to_remove.push(runner.key);
        }
    }
    (to_remove, cutoff)
}

fn dir_size(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => dir_size(&entry.path()),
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
    const LIMITS: Limits =
        Limits { age_max: Duration::from_secs(7 * 24 * 3600), count_max: 100, bytes_max: 1000 };

    fn ended(n: u64, ago: Duration, bytes: u64) -> EndedRunner {
        let key = RunnerKey::new(&format!("{n:010}"), Epoch::new(1, n)).unwrap();
        EndedRunner { key, acknowledged_at: now() - ago, bytes }
    }

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + 1000 * DAY
    }

    fn removed(ended: Vec<EndedRunner>, limits: Limits) -> Vec<u64> {
        plan_removals(ended, limits, 0, None, now()).0.iter().map(|key| key.epoch().index).collect()
    }

    #[test]
    fn age_count_and_size_are_each_limited() {
        assert_eq!(removed(vec![ended(1, 8 * DAY, 0), ended(2, 6 * DAY, 0)], LIMITS), [1]);
        let many = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 300)).collect::<Vec<_>>();
        assert_eq!(removed(many.clone(), Limits { count_max: 2, ..LIMITS }), [2, 3, 4]);
        assert_eq!(removed(many, LIMITS), [3, 4], "only three directories of 300 bytes fit in 1000 bytes");
    }

    #[test]
    fn a_full_disk_removes_the_oldest_until_enough_is_free() {
        let all: Vec<_> = (0..5).map(|n| ended(n, HOUR * u32::try_from(n).unwrap(), 100)).collect();
        let removed = |shortfall| {
            let (to_remove, _) = plan_removals(all.clone(), LIMITS, shortfall, None, now());
            to_remove.iter().map(|key| key.epoch().index).collect::<Vec<_>>()
        };
        assert_eq!(removed(1), [4]);
        assert_eq!(removed(101), [3, 4]);
        assert_eq!(removed(10_000), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_marker_written_before_the_clock_was_set_is_corrected() {
        let temp = tempfile::tempdir().unwrap();
        let marker = temp.path().join("acknowledged");
        std::fs::write(&marker, crate::data_dir::ledger::marker_content()).unwrap();
        let long_ago = SystemTime::now() - 8 * DAY;
        std::fs::File::open(&marker).unwrap().set_modified(long_ago).unwrap();
        let age = |now: &Now| {
            now.wall.duration_since(read_acknowledgement_time(&marker, now).unwrap()).unwrap_or_default()
        };
        assert!(age(&Now::read()) < HOUR, "the marker was written just now");
        // After a reboot only the modification time is available, and the previous call has corrected it.
        let rebooted = Now { boot_id: "another".into(), ..Now::read() };
        assert!(age(&rebooted) < HOUR);
        std::fs::write(&marker, "").unwrap();
        std::fs::File::open(&marker).unwrap().set_modified(long_ago).unwrap();
        assert!(
            age(&Now::read()) > 7 * DAY,
            "for an empty marker, as old releases wrote it, only the modification time counts"
        );
    }

    #[test]
    fn after_a_clock_jump_each_pass_advances_the_cutoff_by_only_four_hours() {
        let jumped = now() + 400 * DAY;
        let all: Vec<EndedRunner> =
            (0..48).map(|n| ended(n, HOUR * (48 - u32::try_from(n).unwrap()), 0)).collect();
        let (first, cutoff) = plan_removals(all.clone(), LIMITS, 0, None, jumped);
        assert_eq!(first.len(), 4);
        let rest = all.into_iter().filter(|runner| !first.contains(&runner.key)).collect();
        assert_eq!(plan_removals(rest, LIMITS, 0, cutoff, jumped).0.len(), 4);
    }
}
