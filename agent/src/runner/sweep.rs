//! Finds and kills the remaining processes of a runner whose shim is dead. A [`Leaf`] is the runner's own cgroup, if it has one.
//! A process is identified by its pid together with its start time in clock ticks since boot.
//!
//! An [`Identity`] is what the shim has recorded on disk. Its field `start_ticks` is the shim's start time. `child` and
//! `child_ticks` are the pid and start time of the *command*, the runner's program that the shim has started.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, all_pids, descendants, describe_living};
use crate::shim::identity::Identity;

/// Interval between checks for a dead shim's remaining processes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many rounds of SIGKILL are sent before the surviving processes are reported as unkillable. The rounds take five seconds.
const KILL_ROUNDS_MAX: u32 = 250;

/// The longest plausible delay between the start of a shim and the start of its command: 30 seconds, in ticks of 10 ms.
const FORK_DELAY_TICKS_MAX: u64 = 3000;

/// Signals the process with this pid and start time. Returns false if no signal was sent, usually because the process has exited.
pub(super) fn signal_process(pid: i32, start_ticks: u64, signal: Signal) -> bool {
    let Some(process) = Pid::from_raw(pid) else { return false };
    let Ok(pidfd) = pidfd_open(process, PidfdFlags::empty()) else { return false };
    // The pid could be reused right after `is_alive` has checked it. That is harmless: the pidfd still refers to the original process.
    is_alive(pid, start_ticks) && pidfd_send_signal(pidfd, signal).is_ok()
}

/// Whether the process with this pid and start time is alive. A suspended process counts as alive.
pub(super) fn is_alive(pid: i32, start_ticks: u64) -> bool {
    Stat::read(pid).is_some_and(|stat| stat.start_ticks == start_ticks && stat.is_alive())
}

/// Kills the runner's processes repeatedly until none is found; returns a description of each one that cannot be killed.
pub(super) async fn kill_remaining_processes(identity: &Identity) -> Vec<String> {
    let leaf = Leaf::open(&identity.cgroup).ok().filter(|_| !identity.cgroup.as_os_str().is_empty());
    for _ in 0..KILL_ROUNDS_MAX {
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
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    describe_living(&remaining_processes(identity, leaf.as_ref()))
}

/// Finds the processes that are in the runner's cgroup, have the runner's id and epoch in their environment, or are in the
/// command's Unix session. Their descendants are included.
fn remaining_processes(identity: &Identity, leaf: Option<&Leaf>) -> Vec<i32> {
    let mut found: Vec<i32> = leaf.map(Leaf::process_ids).unwrap_or_default();
    let id_variable = format!("STRATAVORE_RUNNER_ID={}", identity.runner);
    let epoch_variable = format!("STRATAVORE_EPOCH={}.{}", identity.incarnation, identity.index);
    let own_pid = i32::try_from(std::process::id()).unwrap_or(0);
    let command_exists = is_same_command(identity, Stat::read(identity.child).as_ref());
    for pid in all_pids().into_iter().filter(|pid| *pid != own_pid) {
        let Some(stat) = Stat::read(pid) else { continue };
        // A process that is older than the shim cannot be the shim's descendant, whatever its session id.
        if stat.start_ticks < identity.start_ticks {
            continue;
        }
        // The command starts its own Unix session, so the session's id is the command's pid.
        if (command_exists && stat.session == identity.child)
            || has_runner_variables(pid, &id_variable, &epoch_variable)
        {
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

/// Whether `process`, which now has the command's pid, is still the command. If an unrelated process has reused the pid, the
/// Unix session with that id is unrelated too.
fn is_same_command(identity: &Identity, process: Option<&Stat>) -> bool {
    process.is_some_and(|process| match identity.child_ticks {
        // The shims of older releases did not record the command's start time. A shim forks its command immediately, so accept a
        // process that started shortly after the shim.
        0 => {
            let shim_start = identity.start_ticks;
            (shim_start..=shim_start.saturating_add(FORK_DELAY_TICKS_MAX)).contains(&process.start_ticks)
        }
        ticks => process.start_ticks == ticks,
    })
}

fn has_runner_variables(pid: i32, id_variable: &str, epoch_variable: &str) -> bool {
    let Ok(environment) = fs::read(format!("/proc/{pid}/environ")) else { return false };
    let has = |wanted: &str| environment.split(|byte| *byte == 0).any(|var| var == wanted.as_bytes());
    has(id_variable) && has(epoch_variable)
}
