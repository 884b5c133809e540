//! Enforces the deadline of a runner. The runner must be dead by its deadline, because the cluster is then free to start it
//! elsewhere (rules P5, P10, P11 in docs/internals/protocol.md). The deadline is part of the runner's *lease*, its permission to run,
//! which the host agent keeps extending.
//!
//! This code runs in the shim. The shim outlives the agent, so the deadline is enforced even if the agent dies.
//!
//! The shim begins to stop the runner early enough for a graceful exit, and sends SIGKILL one second before the deadline. At the
//! deadline, a kernel timer kills the shim itself, even if the shim is suspended. The shim's death in turn kills every process in
//! the runner's cgroup or PID namespace. A task can be frozen instead: see `freeze`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::countdown::{Countdown, DeadlineChange, DueStep};
use super::fork::KillTimer;
use super::program::StartFailure;
use super::wire;
use crate::machine::clock::boottime_ns;

/// The reason that is recorded when a runner is stopped because of its deadline.
pub const REASON: &str = "lease_expired";

/// The message for a start that is refused because its deadline has passed or is less than a second away (rule P10).
const TOO_LATE: &str = "the deadline of its lease passed before the command could start";

/// The deadline of this shim's runner.
#[derive(Debug)]
pub(super) struct Deadline {
    /// Computes when each step of stopping is due.
    countdown: Countdown,
    timer: KillTimer,
    /// The file that holds the deadline, and on a second line the time until which the runner is frozen, or 0. If the agent finds the
    /// shim dead, it reads this file to learn whether the deadline was the cause. The runner's requests to AI models can go through a
    /// proxy on this host. That proxy reads the file too, and stops forwarding the requests at the deadline (rule S8).
    path: PathBuf,
    file: Option<File>,
}

impl Deadline {
    /// Starts the kernel's timer. Call this before the command is forked (rule P10). Stopping begins `grace_ms` before the
    /// deadline.
    ///
    /// # Errors
    /// When the kernel's timer cannot be created, or the deadline is too close.
    pub(super) fn arm(lease: wire::Lease, grace_ms: u64, dir: &Path) -> io::Result<Self> {
        let (timer, path) = (KillTimer::create()?, file_path(dir));
        let deadline = Self { countdown: Countdown::new(lease, grace_ms), timer, path, file: None };
        // Check first: a timer that is set to a past time would kill this process before it could report anything.
        deadline.check_can_start()?;
        deadline.set_timer()?;
        Ok(deadline)
    }

    fn set_timer(&self) -> io::Result<()> {
        self.timer.set(self.countdown.kernel_timer_ns())
    }

    /// Writes the deadline to its file. Creating a file can block for milliseconds, which would delay the command's start. So the
    /// shim calls this only after the command has started.
    pub(super) fn write_file(&mut self) {
        // 0 means that there is no deadline.
        let deadline_ns = self.lease().deadline_ns;
        if self.file.is_none() && deadline_ns != 0 {
            let new = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&self.path);
            self.file = new.ok();
        }
        if let Some(file) = &self.file {
            // On a full disk the deadline is not recorded, but it is still enforced.
            let frozen_until_ns = self.countdown.frozen_until_ns().unwrap_or(0);
            drop(file.write_all_at(format!("{deadline_ns:<31}\n{frozen_until_ns:<31}\n").as_bytes(), 0));
        }
    }

    pub(super) const fn lease(&self) -> wire::Lease {
        self.countdown.lease()
    }

    /// Returns the step that is due, once.
    pub(super) fn take_due_step(&mut self) -> Option<DueStep> {
        self.countdown.take_due_step(boottime_ns())
    }

    /// Accepts a new deadline from the agent. A deadline before the current one is ignored unless `request.lower` is set.
    pub(super) fn set(&mut self, request: wire::SetLease) -> io::Result<DeadlineChange> {
        let change = self.countdown.set_deadline(request, boottime_ns());
        if change != DeadlineChange::Ignored {
            self.set_timer()?;
            self.write_file();
        }
        Ok(change)
    }

    /// Lets the shim outlive the deadline, because the kernel has confirmed that all processes are frozen.
    pub(super) fn mark_frozen(&mut self) -> io::Result<()> {
        self.countdown.mark_frozen();
        self.write_file();
        self.set_timer()
    }

    pub(super) const fn is_frozen(&self) -> bool {
        self.countdown.frozen_until_ns().is_some()
    }

    /// Whether the time for SIGKILL has come.
    pub(super) fn is_kill_due(&self) -> bool {
        self.countdown.is_kill_due(boottime_ns())
    }

    /// Fails if it is too late to start the command. The shim checks this again between fork and exec (rule P10).
    pub(super) fn check_can_start(&self) -> io::Result<()> {
        if self.is_kill_due() { Err(io::Error::new(io::ErrorKind::TimedOut, TOO_LATE)) } else { Ok(()) }
    }

    /// Cancels the deadline, because all of the runner's processes have exited. The shim keeps running to report the exit.
    pub(super) fn disarm(&mut self) {
        self.countdown.disarm();
        // With no deadline left, `set_timer` cancels the timer. If that fails, the timer kills only the shim, which has recorded
        // the runner's exit by then.
        drop(self.set_timer());
    }

    /// When the next step of stopping is due, in ms of CLOCK_BOOTTIME.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.countdown.next_step_at_ms()
    }
}

/// The failure to report when the command was not executed because the deadline was too close.
pub(super) fn too_late_failure() -> StartFailure {
    StartFailure::new(REASON, TOO_LATE.into())
}

/// Whether the shim in `dir` has recorded that its runner has a deadline.
pub(crate) fn is_set(dir: &Path) -> bool {
    read_time(dir, DEADLINE_LINE).is_some()
}

/// Whether the deadline that is recorded in `dir` has passed. The answer is meaningless if the host has rebooted since the shim
/// ran.
pub(crate) fn has_passed(dir: &Path) -> bool {
    read_time(dir, DEADLINE_LINE).is_some_and(|deadline_ns| deadline_ns <= boottime_ns())
}

/// Whether the shim in `dir` has frozen its runner at the deadline, and might still thaw it.
pub(crate) fn is_frozen(dir: &Path) -> bool {
    read_time(dir, FROZEN_LINE).is_some_and(|until_ns| boottime_ns() < until_ns)
}

const DEADLINE_LINE: usize = 0;
const FROZEN_LINE: usize = 1;

fn read_time(dir: &Path, line: usize) -> Option<u64> {
    let text = std::fs::read_to_string(file_path(dir)).ok()?;
    text.lines().nth(line)?.trim().parse().ok().filter(|ns| *ns != 0)
}

fn file_path(dir: &Path) -> PathBuf {
    dir.join("deadline")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: u64 = 3_600_000_000_000;

    #[test]
    fn p11_each_accepted_deadline_is_written_to_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let in_an_hour = boottime_ns() + HOUR_NS;
        let lease = wire::Lease { deadline_ns: in_an_hour, ..Default::default() };
        let mut deadline = Deadline::arm(lease, 3000, dir.path()).unwrap();
        deadline.write_file();
        deadline.set(wire::SetLease { deadline_ns: in_an_hour + 1, ..Default::default() }).unwrap();
        assert!(deadline.check_can_start().is_ok() && !has_passed(dir.path()));
        assert_eq!(read_time(dir.path(), DEADLINE_LINE), Some(in_an_hour + 1));
        assert!(is_set(dir.path()) && !is_frozen(dir.path()));
        deadline.mark_frozen().unwrap();
        assert!(is_frozen(dir.path()));
        deadline.disarm();
        assert_eq!(deadline.wake_ms(), None);
        std::fs::write(file_path(dir.path()), "1").unwrap();
        assert!(has_passed(dir.path()));
    }
}
