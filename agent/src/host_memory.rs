//! Measures this host's total and available memory, and sets which processes the kernel kills if it runs out. A host's memory is that of
//! the machine, or less where a control group around the agent or its runners has a limit.

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_proto::v1;

use crate::host::meminfo_bytes;

/// One per cent of the reserve is this much at most: a large machine needs no larger margin for the same builds.
const PER_CENT_BYTES_MAX: u64 = 200 << 20;

/// `oom_score_adj` of the agent and of its shims.
const PROTECTED: i32 = -900;
/// Score of a plain command of priority 0. Above the 200 that systemd gives to a user's services, the agent's included.
pub(crate) const COMMAND_SCORE: i32 = 300;
const SESSION_SCORE: i32 = 500;
const PRIORITY_SCORE: i32 = 10;
/// Scores of the sessions that are next to be parked.
pub(crate) const FIRST_SCORES: [i32; 3] = [1000, 850, 700];

/// How short of memory a host is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Enough,
    /// Less than the reserve is available: the host accepts nothing new.
    Low,
    /// Less than half of it: a session is parked.
    Critical,
    /// Less than a quarter: that session gets no grace period.
    Exhausted,
}

/// Of the machine, or of one control group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    /// Includes the caches that the kernel can reclaim.
    pub(crate) available: u64,
}

impl Memory {
    pub(crate) fn level(self, reserve_percent: u32) -> Level {
        let reserve = (self.total / 100).min(PER_CENT_BYTES_MAX) * u64::from(reserve_percent.min(100));
        let marks = [(4, Level::Exhausted), (2, Level::Critical), (1, Level::Low)];
        marks.into_iter().find(|(part, _)| self.available < reserve / part).map_or(Level::Enough, |it| it.1)
    }
}

/// Reads the memory of a host.
#[derive(Debug, Clone)]
pub(crate) struct Gauge {
    groups: Vec<PathBuf>,
}

impl Gauge {
    /// Of these control groups and all above them.
    pub(crate) fn new<'a>(groups: impl IntoIterator<Item = &'a Path>) -> Self {
        let all = groups.into_iter().flat_map(Path::ancestors);
        let mut groups: Vec<_> =
            all.filter(|dir| dir.join("cgroup.procs").exists()).map(Path::to_owned).collect();
        groups.sort();
        groups.dedup();
        Self { groups }
    }

    /// The machine, and each group that has less. Blocks.
    pub(crate) fn read(&self) -> Vec<Memory> {
        let machine = Memory { total: meminfo_bytes("MemTotal:"), available: meminfo_bytes("MemAvailable:") };
        self.groups.iter().filter_map(|dir| of_group(dir, machine.total)).chain([machine]).collect()
    }

    pub(crate) fn total(&self) -> u64 {
        self.read().iter().map(|memory| memory.total).min().unwrap_or(0)
    }
}

/// None unless it has a limit below `machine`.
fn of_group(dir: &Path, machine: u64) -> Option<Memory> {
    let number = |name: &str| fs::read_to_string(dir.join(name)).ok()?.trim().parse::<u64>().ok();
    let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let total = limits.into_iter().filter_map(number).min().filter(|limit| *limit < machine)?;
    let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
    let sum = |names: &[&str]| -> u64 {
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        lines
            .filter(|(name, _)| names.contains(name))
            .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
            .sum()
    };
    let used = match number("memory.current") {
        Some(current) => current.saturating_sub(sum(&["active_file", "inactive_file", "slab_reclaimable"])),
        // The usage of v1 holds kernel caches, and does not say how many.
        None => sum(&["total_rss", "total_shmem"]),
    };
    Some(Memory { total, available: total.saturating_sub(used) })
}

/// The file that counts the kernel's OOM kills in this control group, or in the smallest one around it that has a count.
pub(crate) fn oom_counter(group: Option<&Path>) -> PathBuf {
    let dirs = group.into_iter().flat_map(Path::ancestors);
    let mut files = dirs.flat_map(|dir| ["memory.events", "memory.oom_control"].map(|name| dir.join(name)));
    files.find(|file| file.exists()).unwrap_or_else(|| "/proc/vmstat".into())
}

/// The `oom_score_adj` that a runner starts with: sessions are killed first, since they resume afterwards, as are low priorities.
pub(crate) fn score_of(start: &v1::RunnerStart) -> i32 {
    let goes_on = start.session.as_ref().is_some_and(|session| session.agent != "command");
    if goes_on { session_score(start.priority) } else { COMMAND_SCORE - start.priority * PRIORITY_SCORE }
}

pub(crate) const fn session_score(priority: i32) -> i32 {
    SESSION_SCORE - priority * PRIORITY_SCORE
}

/// Lowering a score needs a capability, and a process may have exited: if it fails, the others' raised scores remain.
pub(crate) fn set_score(pid: i32, score: i32) {
    fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string()).ok();
}

pub(crate) fn protect_agent() {
    set_score(rustix::process::getpid().as_raw_pid(), PROTECTED);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_levels_are_parts_of_a_reserve_that_does_not_grow_with_a_large_machine() {
        let level = |total, available, percent| {
            Memory { total: total * MIB, available: available * MIB }.level(percent)
        };
        assert_eq!(
            [101, 99, 49, 24].map(|available| level(1000, available, 10)),
            [Level::Enough, Level::Low, Level::Critical, Level::Exhausted]
        );
        assert_eq!([level(500_000, 2001, 10), level(1000, 0, 0)], [Level::Enough; 2]);
    }

    #[test]
    fn a_limit_of_v2_above_the_agent_counts_without_its_caches() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("agent");
        fs::create_dir(&own).unwrap();
        let stat =
            format!("anon 1\nactive_file {}\ninactive_file {}\nslab_reclaimable {MIB}\n", 4 * MIB, 5 * MIB);
        for (name, text) in [
            ("cgroup.procs", String::new()),
            ("agent/cgroup.procs", String::new()),
            ("agent/memory.max", "max\n".into()),
            ("memory.max", format!("{}\n", 128 * MIB)),
            ("memory.high", format!("{}\n", 100 * MIB)),
            ("memory.current", format!("{}\n", 90 * MIB)),
            ("memory.stat", stat),
            ("memory.events", "oom_kill 0\n".into()),
        ] {
            fs::write(root.path().join(name), text).unwrap();
        }
        let gauge = Gauge::new([own.as_path()]);
        assert_eq!(
            (gauge.read()[0], gauge.total()),
            (Memory { total: 100 * MIB, available: 20 * MIB }, 100 * MIB)
        );
        assert_eq!(oom_counter(Some(&own)), root.path().join("memory.events"));
    }
}
