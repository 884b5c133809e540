//! Finds and kills what is left of a runner whose shim is dead.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, all, descendants, named};
use crate::shim::identity::Identity;

/// Interval between checks for a dead shim's remaining processes.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Sweeps before the surviving processes are reported as leftovers: five seconds of KILLs.
const SWEEPS_MAX: u32 = 250;

/// A shim forks its command immediately. If no start time was recorded, a leader with the command's pid that started this much later is
/// another process: 30 seconds, in ticks of 10 ms.
const FORK_TICKS_MAX: u64 = 3000;

/// Signals one process, never another that reused its pid. False when it has exited.
pub(super) fn signal_exactly(pid: i32, start_ticks: u64, signal: Signal) -> bool {
    let Some(number) = Pid::from_raw(pid) else { return false };
    let Ok(handle) = pidfd_open(number, PidfdFlags::empty()) else { return false };
    // The process behind the handle can no longer change: compare now, then signal.
    lives(pid, start_ticks) && pidfd_send_signal(handle, signal).is_ok()
}

/// Whether exactly this process is alive; a stopped one counts.
pub(super) fn lives(pid: i32, start_ticks: u64) -> bool {
    Stat::read(pid).is_some_and(|stat| stat.start_ticks == start_ticks && stat.alive())
}

/// Kills the remains of a tree whose shim is dead, repeatedly until nothing is found; returns the processes that cannot be killed.
pub(super) async fn sweep(identity: &Identity) -> Vec<String> {
    let leaf = Leaf::open(&identity.cgroup).ok().filter(|_| !identity.cgroup.as_os_str().is_empty());
    for _ in 0..SWEEPS_MAX {
        if let Some(leaf) = &leaf {
            leaf.kill();
        }
        let left = left_behind(identity, leaf.as_ref());
        if named(&left).is_empty() {
            if let Some(leaf) = &leaf {
                leaf.remove();
            }
            return Vec::new();
        }
        for pid in left {
            let Some(stat) = Stat::read(pid) else { continue };
            signal_exactly(pid, stat.start_ticks, Signal::KILL);
        }
        tokio::time::sleep(PAUSE).await;
    }
    named(&left_behind(identity, leaf.as_ref()))
}

/// Processes of a dead shim's runner: in its leaf, with its mark in the environment, in its session, or below those.
fn left_behind(identity: &Identity, leaf: Option<&Leaf>) -> Vec<i32> {
    let mut found: Vec<i32> = leaf.map(Leaf::processes).unwrap_or_default();
    let id = format!("STRATAVORE_RUNNER_ID={}", identity.runner);
    let epoch = format!("STRATAVORE_EPOCH={}.{}", identity.incarnation, identity.index);
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    let led = leads(identity, Stat::read(identity.child).as_ref());
    for pid in all().into_iter().filter(|pid| *pid != own) {
        let Some(stat) = Stat::read(pid) else { continue };
        // Older than the shim: cannot be its descendant, whatever its numbers say.
        if stat.start_ticks < identity.start_ticks {
            continue;
        }
        if (led && stat.session == identity.child) || marked(pid, &id, &epoch) {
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
fn leads(identity: &Identity, leader: Option<&Stat>) -> bool {
    leader.is_some_and(|leader| match identity.child_ticks {
        0 => {
            let from = identity.start_ticks;
            (from..=from.saturating_add(FORK_TICKS_MAX)).contains(&leader.start_ticks)
        }
        ticks => leader.start_ticks == ticks,
    })
}

fn marked(pid: i32, id: &str, epoch: &str) -> bool {
    let Ok(environment) = fs::read(format!("/proc/{pid}/environ")) else { return false };
    let has = |wanted: &str| environment.split(|byte| *byte == 0).any(|var| var == wanted.as_bytes());
    has(id) && has(epoch)
}
