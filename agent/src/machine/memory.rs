//! Measures this host's total and available memory, and sets which processes the kernel kills first when memory runs out. A
//! host's memory is that of the machine, or less if the host agent or its runners are in a control group with a limit.
//!
//! The *reserve* is the memory that should stay available, configured as a percentage. When less than half of it is left, the
//! host agent parks sessions. A *score* is a process's `oom_score_adj`; the kernel kills processes with higher scores first.

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_proto::v1;

use crate::machine::facts::meminfo_bytes;

/// The reserve is configured as a percentage of the total memory, but each percentage point adds at most this many bytes. A large
/// machine needs no more spare memory than a small one for the same work.
const BYTES_PER_PERCENT_MAX: u64 = 200 << 20;

/// The score of the host agent and of its shims.
const HOST_AGENT_SCORE: i32 = -900;
/// The score of a runner of priority 0 that runs a plain command. A host agent that runs as a systemd user service starts with a
/// score of 200, and may lack the capability to lower it. This score is higher, so that the runner is still killed first.
pub(crate) const COMMAND_SCORE: i32 = 300;
/// The score of a coding agent's session of priority 0.
const SESSION_SCORE: i32 = 500;
/// How much each level of priority lowers the score.
const SCORE_PER_PRIORITY_LEVEL: i32 = 10;
/// The scores of the three sessions that would be parked next, in that order.
pub(crate) const NEXT_TO_PARK_SCORES: [i32; 3] = [1000, 850, 700];

/// How short of memory a host is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemoryLevel {
    Enough,
    /// Less than the reserve is available: the host gets no new runners.
    Low,
    /// Less than half of the reserve is available: sessions are parked.
    Critical,
    /// Less than a quarter of the reserve is available: sessions are parked at once, and get no time to shut down.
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
    pub(crate) fn level(self, reserve_percent: u32) -> MemoryLevel {
        let reserve = (self.total / 100).min(BYTES_PER_PERCENT_MAX) * u64::from(reserve_percent.min(100));
        let thresholds = [(4, MemoryLevel::Exhausted), (2, MemoryLevel::Critical), (1, MemoryLevel::Low)];
        thresholds
            .into_iter()
            .find(|(divisor, _)| self.available < reserve / divisor)
            .map_or(MemoryLevel::Enough, |(_, level)| level)
    }
}

/// Reads the memory of a host.
#[derive(Debug, Clone)]
pub(crate) struct MemoryGauge {
    /// The directories of the control groups that are watched.
    groups: Vec<PathBuf>,
}

impl MemoryGauge {
    /// A gauge that watches these control groups and all their ancestors.
    pub(crate) fn new<'a>(groups: impl IntoIterator<Item = &'a Path>) -> Self {
        let all = groups.into_iter().flat_map(Path::ancestors);
        let mut groups: Vec<_> =
            all.filter(|dir| dir.join("cgroup.procs").exists()).map(Path::to_owned).collect();
        groups.sort();
        groups.dedup();
        Self { groups }
    }

    /// Measures the machine, and each control group whose limit is below the machine's memory. This does blocking I/O.
    pub(crate) fn read(&self) -> Vec<Memory> {
        let machine = Memory { total: meminfo_bytes("MemTotal:"), available: meminfo_bytes("MemAvailable:") };
        self.groups.iter().filter_map(|dir| read_group_memory(dir, machine.total)).chain([machine]).collect()
    }

    /// The host's total memory: that of the machine, or the smallest limit of a control group.
    pub(crate) fn total(&self) -> u64 {
        self.read().iter().map(|memory| memory.total).min().unwrap_or(0)
    }
}

/// The memory of the control group `dir`; `None` unless it has a limit below `machine_bytes`.
fn read_group_memory(dir: &Path, machine_bytes: u64) -> Option<Memory> {
    let read_number = |name: &str| fs::read_to_string(dir.join(name)).ok()?.trim().parse::<u64>().ok();
    let limit_files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let total =
        limit_files.into_iter().filter_map(read_number).min().filter(|limit| *limit < machine_bytes)?;
    let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
    let sum_stats = |names: &[&str]| -> u64 {
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        lines
            .filter(|(name, _)| names.contains(name))
            .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
            .sum()
    };
    let used = match read_number("memory.current") {
        Some(current) => {
            current.saturating_sub(sum_stats(&["active_file", "inactive_file", "slab_reclaimable"]))
        }
        // The usage figure of cgroup v1 includes an unknown amount of kernel caches, so it is not used.
        None => sum_stats(&["total_rss", "total_shmem"]),
    };
    Some(Memory { total, available: total.saturating_sub(used) })
}

/// Returns the file that counts the kernel's OOM kills in `group`, or in its nearest ancestor that has such a file. Falls back to
/// `/proc/vmstat`, which counts them for the whole machine.
pub(crate) fn oom_counter_path(group: Option<&Path>) -> PathBuf {
    let dirs = group.into_iter().flat_map(Path::ancestors);
    let mut files = dirs.flat_map(|dir| ["memory.events", "memory.oom_control"].map(|name| dir.join(name)));
    files.find(|file| file.exists()).unwrap_or_else(|| "/proc/vmstat".into())
}

/// The score that a runner starts with. Coding-agent sessions are killed before other runners, since they can resume. Runners of
/// low priority are killed before those of high priority.
pub(crate) fn initial_oom_score(start: &v1::RunnerStart) -> i32 {
    // `session.agent` names the coding agent. The value "command" stands for a plain command, which cannot resume.
    let can_resume = start.session.as_ref().is_some_and(|session| session.agent != "command");
    if can_resume {
        session_oom_score(start.priority)
    } else {
        COMMAND_SCORE - start.priority * SCORE_PER_PRIORITY_LEVEL
    }
}

pub(crate) const fn session_oom_score(priority: i32) -> i32 {
    SESSION_SCORE - priority * SCORE_PER_PRIORITY_LEVEL
}

/// Sets a process's score. Errors are ignored: lowering a score needs a capability, and the process might have exited. Raising a
/// score needs no capability, so runners are still killed before a host agent whose score could not be lowered.
pub(crate) fn set_oom_score(pid: i32, score: i32) {
    fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string()).ok();
}

/// Lowers this process's score, so that the kernel kills runners before the host agent.
pub(crate) fn protect_agent_from_oom_killer() {
    set_oom_score(rustix::process::getpid().as_raw_pid(), HOST_AGENT_SCORE);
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
            [MemoryLevel::Enough, MemoryLevel::Low, MemoryLevel::Critical, MemoryLevel::Exhausted]
        );
        assert_eq!([level(500_000, 2001, 10), level(1000, 0, 0)], [MemoryLevel::Enough; 2]);
    }

    #[test]
    fn a_v2_limit_on_a_parent_cgroup_applies_and_caches_count_as_available() {
        let root = tempfile::tempdir().unwrap();
        let agent_group = root.path().join("agent");
        fs::create_dir(&agent_group).unwrap();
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
        let gauge = MemoryGauge::new([agent_group.as_path()]);
        assert_eq!(
            (gauge.read()[0], gauge.total()),
            (Memory { total: 100 * MIB, available: 20 * MIB }, 100 * MIB)
        );
        assert_eq!(oom_counter_path(Some(&agent_group)), root.path().join("memory.events"));
    }
}
