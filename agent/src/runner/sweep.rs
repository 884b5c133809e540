//! Finds and kills the remaining processes of a runner whose shim is dead. A *shim* is the process that owns one runner's terminal and
//! outlives the agent. A *leaf* is the runner's own cgroup, if it has one. A process is identified by its pid together with its start
//! time in clock ticks since boot.
//!
//! An [`Identity`] is what the shim has recorded on disk. Its `start_ticks` is the shim's start time, and its `child` is the pid of the
//! runner's command. Its `incarnation` and `index` form the *epoch*, which identifies this start of the runner.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, all, descendants, describe_living};
use crate::shim::identity::Identity;

/// Interval between checks for a dead shim's remaining processes.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// The rounds of SIGKILL, five seconds in total, after which surviving processes are reported as unkillable.
const SWEEPS_MAX: u32 = 250;

/// 30 seconds, in ticks of 10 ms. Older shims did not record the start time of their command, but a shim forks its command immediately.
/// So a process that has the command's pid and started more than this after the shim is another process.
const FORK_TICKS_MAX: u64 = 3000;

/// Signals one process, never another that reused its pid. False when it has exited.
pub(super) fn signal_process(pid: i32, start_ticks: u64, signal: Signal) -> bool {
    let Some(process) = Pid::from_raw(pid) else { return false };
    let Ok(pidfd) = pidfd_open(process, PidfdFlags::empty()) else { return false };
    // The pidfd pins the process, so the pid cannot be reused between this check and the signal.
    is_alive(pid, start_ticks) && pidfd_send_signal(pidfd, signal).is_ok()
}

/// Whether exactly this process is alive; a stopped one counts.
pub(super) fn is_alive(pid: i32, start_ticks: u64) -> bool {
    Stat::read(pid).is_some_and(|stat| stat.start_ticks == start_ticks && stat.alive())
}

/// Kills the runner's processes repeatedly until none is found; returns a description of each one that cannot be killed.
pub(super) async fn sweep(identity: &Identity) -> Vec<String> {
    let leaf = Leaf::open(&identity.cgroup).ok().filter(|_| !identity.cgroup.as_os_str().is_empty());
    for _ in 0..SWEEPS_MAX {
        if let Some(leaf) = &leaf {
            leaf.kill();
        }
        let remaining = remaining_processes(identity, leaf.as_ref());
        if describe_living(&remaining).is_empty() {
            if let Some(leaf) = &leaf {
                leaf.remove();
            }
            return Vec::new();
        }
        for pid in remaining {
            let Some(stat) = Stat::read(pid) else { continue };
            signal_process(pid, stat.start_ticks, Signal::KILL);
        }
        tokio::time::sleep(PAUSE).await;
    }
    describe_living(&remaining_processes(identity, leaf.as_ref()))
}

/// The runner's processes: those in its leaf, those with its id and epoch in their environment, those in its command's Unix session,
/// and all their descendants.
fn remaining_processes(identity: &Identity, leaf: Option<&Leaf>) -> Vec<i32> {
    let mut found: Vec<i32> = leaf.map(Leaf::processes).unwrap_or_default();
    let id = format!("STRATAVORE_RUNNER_ID={}", identity.runner);
    let epoch = format!("STRATAVORE_EPOCH={}.{}", identity.incarnation, identity.index);
    let own_pid = i32::try_from(std::process::id()).unwrap_or(0);
    let command_exists = is_same_command(identity, Stat::read(identity.child).as_ref());
    for pid in all().into_iter().filter(|pid| *pid != own_pid) {
        let Some(stat) = Stat::read(pid) else { continue };
        // A process that is older than the shim cannot be its descendant, whatever its session id.
        if stat.start_ticks < identity.start_ticks {
            continue;
        }
        if (command_exists && stat.session == identity.child) || has_runner_variables(pid, &id, &epoch) {
            found.push(pid);
        }
    }
    for pid in found.clone() {
        found.extend(descendants(pid));
    }
    found.sort_unstable();
    found.dedup();
    found
}

/// Whether the command's pid still refers to the command. A later process may have reused it, with a session of its own.
/// `process` is the one that has this pid now.
fn is_same_command(identity: &Identity, process: Option<&Stat>) -> bool {
    process.is_some_and(|process| match identity.child_ticks {
        0 => {
            let from = identity.start_ticks;
            (from..=from.saturating_add(FORK_TICKS_MAX)).contains(&process.start_ticks)
        }
        ticks => process.start_ticks == ticks,
    })
}

fn has_runner_variables(pid: i32, id: &str, epoch: &str) -> bool {
    let Ok(environment) = fs::read(format!("/proc/{pid}/environ")) else { return false };
    let has = |wanted: &str| environment.split(|byte| *byte == 0).any(|var| var == wanted.as_bytes());
    has(id) && has(epoch)
}
