//! The *guardian*: a process that kills a runner when its shim dies (rule P11 in docs/internals/protocol.md). The guardian is the shim's
//! parent. There is a guardian only if the runner has a cgroup of its own, called the *leaf*.
//!
//! When the shim exits, for any reason, the guardian kills every process in the leaf and removes the leaf. Some of the runner's
//! processes might have moved to another cgroup. The guardian finds and kills those too: it is a subreaper
//! (`PR_SET_CHILD_SUBREAPER`), so they become its children when the shim dies.

use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal};

use super::super::ended::WaitResult;
use super::super::footprint::release_code_pages;
use super::super::fork::{close_all_but, exit_now, ignore_term, set_name, try_reap_child};
use super::cgroup::Leaf;
use super::descendants::{descendants, signal_all};

/// The interval between checks for surviving processes. Checks are repeated because a process in uninterruptible sleep does not
/// die at once.
const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// How many checks the guardian makes before it gives up. The host agent then has to deal with any surviving processes.
const CHECKS_MAX: u32 = 1000;

/// After this delay, the guardian saves memory by releasing the pages of program code that it loaded during its own startup.
const RELEASE_CODE_PAGES_DELAY: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

/// Runs the guardian. It waits for end of file on `shim_pipe`, whose write end only the shim holds, and then cleans up.
pub(in crate::shim) fn run(shim_pipe: OwnedFd, leaf: &Leaf, shim: Pid) -> ! {
    set_name(c"stratavore-grd");
    // When the machine shuts down, every process gets SIGTERM. The shim then stops the runner gracefully, and the guardian must
    // outlive the shim.
    ignore_term();
    close_all_but(&[shim_pipe.as_raw_fd(), leaf.kill_fd().as_raw_fd(), leaf.dir().as_raw_fd()]);
    if !shim_exits_within(&shim_pipe, RELEASE_CODE_PAGES_DELAY) {
        // The guardian only sleeps from here on.
        release_code_pages();
    }
    let mut read_end = std::fs::File::from(shim_pipe);
    let mut byte = [0];
    // This blocks until the shim exits. A read that is interrupted is repeated.
    while read_end.read(&mut byte).is_err() {}
    // The pipe closes before the shim has finished exiting, so the shim counts as alive until it has been reaped below.
    let (own_pid, mut shim_alive) = (rustix::process::getpid().as_raw_pid(), true);
    for _ in 0..CHECKS_MAX {
        leaf.kill();
        // Reap all children that have ended, without blocking.
        let status = loop {
            match try_reap_child() {
                WaitResult::Ended(pid, _) => shim_alive &= pid != shim,
                status => break status,
            }
        };
        let has_no_children = matches!(status, WaitResult::NoChildren);
        if has_no_children && leaf.process_ids().is_empty() {
            break;
        }
        // The runner's processes become our children only once the shim is dead. Until then, do not search for descendants,
        // because the search might scan every process on the machine.
        if !has_no_children && !shim_alive {
            signal_all(&descendants(own_pid), Signal::KILL);
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    leaf.remove();
    exit_now(0)
}

/// Whether the shim exits within `timeout`.
fn shim_exits_within(shim_pipe: &OwnedFd, timeout: Timespec) -> bool {
    poll(&mut [PollFd::new(shim_pipe, PollFlags::IN)], Some(&timeout)).is_ok_and(|ready| ready > 0)
}
