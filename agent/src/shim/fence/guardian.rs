//! The parent process of a shim whose fence is a cgroup: it outlives the shim by a moment. When the shim exits, for any reason, the
//! guardian kills the rest of the tree (P11: the shim's death kills the tree) and removes the leaf. Processes that left the leaf are
//! found as well: they are orphaned with the shim's death, and become children of the guardian.

use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal};

use super::super::ended::Waited;
use super::super::footprint::release_code_pages;
use super::super::fork::{close_all_but, exit_now, ignore_term, set_name, wait};
use super::cgroup::Leaf;
use super::descendants::{descendants, signal_all};

/// How often the tree is checked after the kill; a process in uninterruptible sleep keeps it alive longer.
const LOOK_EVERY: std::time::Duration = std::time::Duration::from_millis(10);

/// How long the guardian waits for the tree to be gone before it leaves the rest to the agent.
const LOOKS_MAX: u32 = 1000;

/// Once a runner has run this long, its guardian releases the code pages that it needed to start.
const SETTLE: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

/// Waits for the shim's end (end of file on `lifeline`, whose other end only the shim holds). Never returns.
pub(in crate::shim) fn watch(lifeline: OwnedFd, leaf: &Leaf, shim: Pid) -> ! {
    set_name(c"stratavore-grd");
    // A host that shuts down signals all processes at once; the shim then stops the runner, and only then are we done.
    ignore_term();
    close_all_but(&[lifeline.as_raw_fd(), leaf.kill_fd().as_raw_fd(), leaf.dir().as_raw_fd()]);
    if !ends_within(&lifeline, SETTLE) {
        // It sleeps from here on.
        release_code_pages();
    }
    let mut end = std::fs::File::from(lifeline);
    let mut byte = [0];
    while end.read(&mut byte).is_err() {}
    let (own, mut shim_lives) = (rustix::process::getpid().as_raw_pid(), true);
    for _ in 0..LOOKS_MAX {
        leaf.kill();
        let left = loop {
            match wait() {
                Waited::Ended(pid, _) => shim_lives &= pid != shim,
                left => break left,
            }
        };
        let is_alone = matches!(left, Waited::NoChildren);
        if is_alone && leaf.processes().is_empty() {
            break;
        }
        // The remaining processes pass to us only once the shim is dead. Searching for them scans every process on the machine.
        if !is_alone && !shim_lives {
            signal_all(&descendants(own), Signal::KILL);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    leaf.remove();
    exit_now(0)
}

fn ends_within(lifeline: &OwnedFd, time: Timespec) -> bool {
    poll(&mut [PollFd::new(lifeline, PollFlags::IN)], Some(&time)).is_ok_and(|ready| ready > 0)
}
