//! The lease deadline of one runner (P5, P10, P11, P13): kept by the shim, so that an agent's death cannot extend it.
//!
//! A stop sequence begins early enough to end the tree gracefully; a second before the deadline everything gets KILL; at the deadline
//! the kernel kills the shim itself, even a stopped one, and the fence takes the tree with it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::countdown::Countdown;
use super::fork::KillTimer;
use super::program::StartFailure;
use super::wire;
use crate::clock::boottime_ns;

/// Recorded as the reason of an end by the lease.
pub const REASON: &str = "lease_expired";

/// The message for a start that was refused (P10).
const TOO_LATE: &str = "the deadline of its lease passed before the command could start";

/// Longest content of the file: one number.
const FILE_BYTES: usize = 32;

/// The deadline of this shim's runner.
#[derive(Debug)]
pub(super) struct Deadline {
    countdown: Countdown,
    timer: KillTimer,
    /// Tells an agent that finds the shim dead what killed it, and the model proxy when to stop sending (S8).
    path: PathBuf,
    file: Option<File>,
}

impl Deadline {
    /// Armed before the command is forked (P10).
    ///
    /// # Errors
    /// Without a timer of the kernel no deadline can be promised.
    pub(super) fn arm(lease: wire::Lease, grace_ms: u64, dir: &Path) -> io::Result<Self> {
        let (timer, path) = (KillTimer::create()?, path(dir));
        let deadline = Self { countdown: Countdown::new(lease, grace_ms), timer, path, file: None };
        // Armed with a time that has passed, the kernel's timer would kill this process before it reports anything.
        deadline.check()?;
        deadline.set_timer()?;
        Ok(deadline)
    }

    fn set_timer(&self) -> io::Result<()> {
        self.timer.set(self.countdown.timer_ns())
    }

    /// Records the deadline for the agent that finds this process dead. Kept off the path to the command's first instruction: a new file
    /// waits for whatever the file system is committing, up to milliseconds.
    pub(super) fn note(&mut self) {
        let deadline_ns = self.lease().deadline_ns;
        if self.file.is_none() && deadline_ns != 0 {
            let new = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&self.path);
            self.file = new.ok();
        }
        if let Some(file) = &self.file {
            // A full disk hides the reason, nothing else.
            drop(file.write_all_at(format!("{deadline_ns:<31}\n").as_bytes(), 0));
        }
    }

    pub(super) const fn lease(&self) -> wire::Lease {
        self.countdown.lease()
    }

    /// Whether the runner has to be stopped now, and whether by force.
    pub(super) fn due(&mut self) -> Option<bool> {
        self.countdown.due(boottime_ns())
    }

    pub(super) fn set(&mut self, to: wire::SetLease) -> io::Result<()> {
        if self.countdown.set(to) {
            self.set_timer()?;
            self.note();
        }
        Ok(())
    }

    /// Whether less time is left than any stop needs.
    pub(super) fn is_over(&self) -> bool {
        self.countdown.is_over(boottime_ns())
    }

    /// P10: between fork and exec.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_over() { Err(io::Error::new(io::ErrorKind::TimedOut, TOO_LATE)) } else { Ok(()) }
    }

    /// The tree has exited; the shim keeps running to report how.
    pub(super) fn disarm(&mut self) {
        self.countdown.disarm();
        // A timer that stays armed only kills the shim, whose record is written.
        drop(self.set_timer());
    }

    /// When it next needs to be polled, in ms of CLOCK_BOOTTIME.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.countdown.wake_ms()
    }
}

/// A start that came too late; nothing was executed.
pub(super) fn too_late() -> StartFailure {
    StartFailure::new(REASON, TOO_LATE.into())
}

/// Whether a dead shim had reached its deadline, in the boot that wrote it.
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
    fn p11_what_is_taken_is_written_down_for_whoever_finds_the_shim_dead() {
        let dir = tempfile::tempdir().unwrap();
        let far = boottime_ns() + HOUR_NS;
        let lease = wire::Lease { deadline_ns: far, ..Default::default() };
        let mut held = Deadline::arm(lease, 3000, dir.path()).unwrap();
        held.note();
        held.set(wire::SetLease { deadline_ns: far + 1, lower: false }).unwrap();
        assert!(held.check().is_ok() && !has_passed(dir.path()));
        let written = std::fs::read_to_string(path(dir.path())).unwrap();
        assert_eq!(written.trim().parse(), Ok(far + 1));
        held.disarm();
        assert_eq!(held.wake_ms(), None);
        std::fs::write(path(dir.path()), "1").unwrap();
        assert!(has_passed(dir.path()));
    }
}
