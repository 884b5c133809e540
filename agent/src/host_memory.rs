//! Measures this host's total and available memory, and sets which processes the kernel kills if it runs out. A host's memory is that of
//! the machine, or less where a control group around the agent or its runners has a limit.
//!
//! The *reserve* is the memory that should stay available, configured as a percentage. Below it the agent *parks* sessions: it stops
//! them so that they can resume later. A *score* is a process's `oom_score_adj`; the kernel kills processes with higher scores first.

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_proto::v1;

use crate::host::meminfo_bytes;

/// One percent of reserve counts as at most this many bytes, because the same work needs no larger margin on a larger machine.
const PERCENT_BYTES_MAX: u64 = 200 << 20;

/// The score of the agent. Its shims, the processes that own the runners' terminals, use the same.
const AGENT_SCORE: i32 = -900;
/// The score of a runner of priority 0 that is not a session. It is above the 200 that systemd gives to a user's services, which may
/// include the agent.
pub(crate) const COMMAND_SCORE: i32 = 300;
/// The score of a session of priority 0.
const SESSION_SCORE: i32 = 500;
/// How much each level of priority lowers the score.
const PRIORITY_SCORE: i32 = 10;
/// The scores of the three sessions that would be parked next, in that order.
pub(crate) const FIRST_SCORES: [i32; 3] = [1000, 850, 700];

/// How short of memory a host is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Enough,
    /// Less than the reserve is available: the host accepts nothing new.
    Low,
    /// Less than half of the reserve is available: a session is parked.
    Critical,
    /// Less than a quarter of the reserve is available: the session is parked without a grace period.
    Exhausted,
}

/// The memory of the machine or of one control group, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    /// Includes the caches that the kernel can reclaim.
    pub(crate) available: u64,
}

impl Memory {
    pub(crate) fn level(self, reserve_percent: u32) -> Level {
        let reserve = (self.total / 100).min(PERCENT_BYTES_MAX) * u64::from(reserve_percent.min(100));
        let thresholds = [(4, Level::Exhausted), (2, Level::Critical), (1, Level::Low)];
        thresholds
            .into_iter()
            .find(|(divisor, _)| self.available < reserve / divisor)
            .map_or(Level::Enough, |(_, level)| level)
    }
}

/// Reads the memory of a host.
#[derive(Debug, Clone)]
pub(crate) struct Gauge {
    /// The directories of the control groups that are watched.
    groups: Vec<PathBuf>,
}

impl Gauge {
    /// A gauge that watches these control groups and all their ancestors.
    pub(crate) fn new<'a>(groups: impl IntoIterator<Item = &'a Path>) -> Self {
        let all = groups.into_iter().flat_map(Path::ancestors);
        let mut groups: Vec<_> =
            all.filter(|dir| dir.join("cgroup.procs").exists()).map(Path::to_owned).collect();
        groups.sort();
        groups.dedup();
        Self { groups }
    }

    /// Measures the machine, and each control group whose limit is below the machine's memory. Blocks.
    pub(crate) fn read(&self) -> Vec<Memory> {
        let machine = Memory { total: meminfo_bytes("MemTotal:"), available: meminfo_bytes("MemAvailable:") };
        self.groups.iter().filter_map(|dir| of_group(dir, machine.total)).chain([machine]).collect()
    }

    /// The host's total memory: that of the machine, or the smallest limit of a control group.
    pub(crate) fn total(&self) -> u64 {
        self.read().iter().map(|memory| memory.total).min().unwrap_or(0)
    }
}

/// The memory of the control group `dir`; `None` unless it has a limit below `machine` bytes.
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
        // The usage figure of cgroup v1 includes an unknown amount of kernel caches, so it is not used.
        None => sum(&["total_rss", "total_shmem"]),
    };
    Some(Memory { total, available: total.saturating_sub(used) })
}

/// The file that counts the kernel's OOM kills in this control group, or in the smallest one around it that has a count. Without one, it is
/// the file that counts them for the whole machine.
pub(crate) fn oom_counter(group: Option<&Path>) -> PathBuf {
    let dirs = group.into_iter().flat_map(Path::ancestors);
    let mut files = dirs.flat_map(|dir| ["memory.events", "memory.oom_control"].map(|name| dir.join(name)));
    files.find(|file| file.exists()).unwrap_or_else(|| "/proc/vmstat".into())
}

/// The score that a runner starts with. Sessions are killed before other runners, since they can resume. Runners of low priority are
/// killed before those of high priority.
pub(crate) fn score_of(start: &v1::RunnerStart) -> i32 {
    // A session of the agent `command` runs a plain command and not a coding agent.
    let can_resume = start.session.as_ref().is_some_and(|session| session.agent != "command");
    if can_resume { session_score(start.priority) } else { COMMAND_SCORE - start.priority * PRIORITY_SCORE }
}

pub(crate) const fn session_score(priority: i32) -> i32 {
    SESSION_SCORE - priority * PRIORITY_SCORE
}

/// Sets a process's score. Errors are ignored: lowering a score needs a capability, and the process may have exited. The raised scores
/// of other processes still give the right order.
pub(crate) fn set_score(pid: i32, score: i32) {
    fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string()).ok();
}

/// Lowers this process's score, so that the kernel kills runners before the agent.
pub(crate) fn protect_agent() {
    set_score(rustix::process::getpid().as_raw_pid(), AGENT_SCORE);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn levels_are_fractions_of_a_reserve_that_is_capped_on_large_machines() {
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
    fn a_v2_limit_on_a_parent_cgroup_applies_and_caches_count_as_available() {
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
