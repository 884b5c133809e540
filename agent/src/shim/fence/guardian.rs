//! The *guardian*: a process that kills a runner when its shim dies (rule P11 in docs/protocol.md). A *shim* is the process that owns
//! one runner's terminal and outlives the agent. The guardian is the shim's parent, and exists only if the runner has a *leaf*, a
//! cgroup of its own.
//!
//! When the shim exits, for any reason, the guardian kills every process in the leaf and removes it. It also kills processes that have
//! left the leaf: the guardian is a subreaper, so they become its children when the shim dies.

use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal};

use super::super::ended::WaitResult;
use super::super::footprint::release_code_pages;
use super::super::fork::{close_all_but, exit_now, ignore_term, set_name, wait};
use super::cgroup::Leaf;
use super::descendants::{descendants, signal_all};

/// The interval between checks for surviving processes; one in uninterruptible sleep takes longer to die.
const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// How many checks the guardian makes before it leaves the surviving processes to the agent.
const CHECKS_MAX: u32 = 1000;

/// Once a runner has run this long, its guardian releases the code pages that it needed to start.
const IDLE_CLEANUP_DELAY: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

/// Runs the guardian. It waits for end of file on `shim_pipe`, whose write end only the shim holds, and then cleans up.
pub(in crate::shim) fn watch(shim_pipe: OwnedFd, leaf: &Leaf, shim: Pid) -> ! {
    set_name(c"stratavore-grd");
    // At shutdown every process gets SIGTERM. The shim then stops the runner gracefully, and the guardian must outlive it.
    ignore_term();
    close_all_but(&[shim_pipe.as_raw_fd(), leaf.kill_fd().as_raw_fd(), leaf.dir().as_raw_fd()]);
    if !ends_within(&shim_pipe, IDLE_CLEANUP_DELAY) {
        // The guardian only sleeps from here on.
        release_code_pages();
    }
    let mut read_end = std::fs::File::from(shim_pipe);
    let mut byte = [0];
    // This blocks until the shim exits. A read that is interrupted is repeated.
    while read_end.read(&mut byte).is_err() {}
    let (own_pid, mut shim_alive) = (rustix::process::getpid().as_raw_pid(), true);
    for _ in 0..CHECKS_MAX {
        leaf.kill();
        // Reap all children that have ended, without blocking.
        let status = loop {
            match wait() {
                WaitResult::Ended(pid, _) => shim_alive &= pid != shim,
                status => break status,
            }
        };
        let has_no_children = matches!(status, WaitResult::NoChildren);
        if has_no_children && leaf.processes().is_empty() {
            break;
        }
        // The runner's processes become our children only once the shim is dead. The search is skipped before that, because it may scan
        // every process on the machine.
        if !has_no_children && !shim_alive {
            signal_all(&descendants(own_pid), Signal::KILL);
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    leaf.remove();
    exit_now(0)
}

/// Whether the shim exits within `time`.
fn ends_within(shim_pipe: &OwnedFd, time: Timespec) -> bool {
    poll(&mut [PollFd::new(shim_pipe, PollFlags::IN)], Some(&time)).is_ok_and(|ready| ready > 0)
}
