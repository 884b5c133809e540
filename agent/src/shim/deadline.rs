//! Enforces a runner's deadline. The runner must be dead by then, because the cluster may afterwards start it elsewhere (rules P5, P10,
//! P11 in docs/protocol.md). The agent keeps sending later deadlines, as part of the runner's *lease*. This file is part of the *shim*,
//! the process that owns one runner's terminal and outlives the agent. So the deadline holds even if the agent dies.
//!
//! The shim begins to stop the runner early enough for a graceful exit, and sends SIGKILL one second before the deadline. At the
//! deadline a kernel timer kills the shim itself, even a suspended one, and the runner's cgroup or PID namespace is killed with it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::countdown::Countdown;
use super::fork::KillTimer;
use super::program::StartFailure;
use super::wire;
use crate::clock::boottime_ns;

/// The reason that is recorded when a runner is stopped for its deadline.
pub const REASON: &str = "lease_expired";

/// The message for a start that is refused because its deadline is too close (rule P10).
const TOO_LATE: &str = "the deadline of its lease passed before the command could start";

/// The length of the deadline file, which holds one padded number.
const FILE_BYTES: usize = 32;

/// The deadline of this shim's runner.
#[derive(Debug)]
pub(super) struct Deadline {
    /// Computes when each step of stopping is due.
    countdown: Countdown,
    timer: KillTimer,
    /// The file that holds the deadline. An agent that finds the shim dead reads it to learn why. The host's proxy for model requests
    /// reads it to learn when to stop forwarding this runner's requests (rule S8).
    path: PathBuf,
    file: Option<File>,
}

impl Deadline {
    /// Starts the kernel's timer. Call this before the command is forked (rule P10). Stopping begins `grace_ms` before the deadline.
    ///
    /// # Errors
    /// When the kernel's timer cannot be created, or the deadline is too close.
    pub(super) fn arm(lease: wire::Lease, grace_ms: u64, dir: &Path) -> io::Result<Self> {
        let (timer, path) = (KillTimer::create()?, path(dir));
        let deadline = Self { countdown: Countdown::new(lease, grace_ms), timer, path, file: None };
        // Check first: a timer that is set to a past time would kill this process before it could report anything.
        deadline.check()?;
        deadline.set_timer()?;
        Ok(deadline)
    }

    fn set_timer(&self) -> io::Result<()> {
        self.timer.set(self.countdown.timer_ns())
    }

    /// Writes the deadline to its file. This is first called after the command has started, because creating a file can wait
    /// milliseconds for the file system's journal.
    pub(super) fn write_file(&mut self) {
        // 0 means that there is no deadline.
        let deadline_ns = self.lease().deadline_ns;
        if self.file.is_none() && deadline_ns != 0 {
            let new = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&self.path);
            self.file = new.ok();
        }
        if let Some(file) = &self.file {
            // On a full disk the deadline is not recorded, but it is still enforced.
            drop(file.write_all_at(format!("{deadline_ns:<31}\n").as_bytes(), 0));
        }
    }

    pub(super) const fn lease(&self) -> wire::Lease {
        self.countdown.lease()
    }

    /// Returns `Some(false)` when a graceful stop must begin, and `Some(true)` when SIGKILL must be sent; each at most once.
    pub(super) fn due(&mut self) -> Option<bool> {
        self.countdown.due(boottime_ns())
    }

    /// Takes a new deadline from the agent. An earlier deadline is ignored unless `to.lower` is set.
    pub(super) fn set(&mut self, to: wire::SetLease) -> io::Result<()> {
        if self.countdown.set(to) {
            self.set_timer()?;
            self.write_file();
        }
        Ok(())
    }

    /// Whether the time for SIGKILL has come.
    pub(super) fn is_over(&self) -> bool {
        self.countdown.is_over(boottime_ns())
    }

    /// Fails if it is too late to start the command. The shim checks this again between fork and exec (rule P10).
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_over() { Err(io::Error::new(io::ErrorKind::TimedOut, TOO_LATE)) } else { Ok(()) }
    }

    /// Cancels the deadline, because all of the runner's processes have exited. The shim keeps running to report the end.
    pub(super) fn disarm(&mut self) {
        self.countdown.disarm();
        // If this fails, the timer kills only the shim, which has written the exit record by then.
        drop(self.set_timer());
    }

    /// When [`Self::due`] must next be called, in ms of CLOCK_BOOTTIME.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.countdown.wake_ms()
    }
}

/// The failure of a start whose deadline was too close; the command was not executed.
pub(super) fn too_late() -> StartFailure {
    StartFailure::new(REASON, TOO_LATE.into())
}

/// Whether the deadline that is recorded in `dir` has passed. The answer is valid only in the boot in which the shim ran.
pub(crate) fn has_passed(dir: &Path) -> bool {
    let Ok(text) = std::fs::read_to_string(path(dir)) else { return false };
    let text = text.get(..FILE_BYTES.min(text.len())).unwrap_or_default().trim();
    text.parse::<u64>().is_ok_and(|deadline_ns| deadline_ns != 0 && deadline_ns <= boottime_ns())
}

fn path(dir: &Path) -> PathBuf {
    dir.join("deadline")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: u64 = 3_600_000_000_000;

    #[test]
    fn p11_each_accepted_deadline_is_written_to_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let far = boottime_ns() + HOUR_NS;
        let lease = wire::Lease { deadline_ns: far, ..Default::default() };
        let mut deadline = Deadline::arm(lease, 3000, dir.path()).unwrap();
        deadline.write_file();
        deadline.set(wire::SetLease { deadline_ns: far + 1, lower: false }).unwrap();
        assert!(deadline.check().is_ok() && !has_passed(dir.path()));
        let written = std::fs::read_to_string(path(dir.path())).unwrap();
        assert_eq!(written.trim().parse(), Ok(far + 1));
        deadline.disarm();
        assert_eq!(deadline.wake_ms(), None);
        std::fs::write(path(dir.path()), "1").unwrap();
        assert!(has_passed(dir.path()));
    }
}
