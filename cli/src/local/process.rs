//! Finds, signals and waits for the processes of the local cluster that `stratavore up` starts. A process is identified by its
//! pid together with its start time, so two processes with the same pid are never confused.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use crate::fd_readiness::Readable;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// The start time of the process in clock ticks since boot, from `/proc/PID/stat`.
    pub(crate) started_ticks: u64,
}

impl Process {
    /// Returns the running process with this pid.
    pub(crate) fn find(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        parse_stat(&stat).map(|started_ticks| Self { pid, started_ticks })
    }

    /// Returns the current process.
    pub(crate) fn current() -> Option<Self> {
        Self::find(std::process::id())
    }

    /// Whether the process is still running. A zombie does not count as running.
    pub(crate) fn is_alive(self) -> bool {
        Self::find(self.pid) == Some(self)
    }

    /// Whether its executable is known to be another file than ours, as it is after an upgrade.
    pub(crate) fn runs_another_program(self) -> bool {
        let executable = |pid: u32| {
            std::fs::metadata(format!("/proc/{pid}/exe")).ok().map(|file| (file.dev(), file.ino()))
        };
        executable(self.pid).zip(executable(std::process::id())).is_some_and(|(its, ours)| its != ours)
    }

    /// Waits until this process, which has already exited, is no longer a zombie. Gives up after `timeout`.
    pub(crate) async fn wait_until_reaped(self, timeout: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        let proc_dir = std::path::PathBuf::from(format!("/proc/{}", self.pid));
        let reaped = async {
            // A zombie has an entry in /proc, but `find` does not return it. If `find` returns a process, the pid has been
            // reused.
            while Self::find(self.pid).is_none() && proc_dir.exists() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Timing out is not an error: the caller goes on and tries to start a replacement for the process anyway.
        tokio::time::timeout(timeout, reaped).await.ok();
    }

    /// Opens a pidfd for the process, if it is running.
    fn open_pidfd(self) -> Option<OwnedFd> {
        let pid = Pid::from_raw(i32::try_from(self.pid).ok()?)?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        // Check the start time, because another process might have got the pid before the pidfd was opened.
        self.is_alive().then_some(pidfd)
    }

    /// Sends a signal; does nothing if the process has ended.
    ///
    /// # Errors
    /// Fails when the process belongs to another user.
    pub(crate) fn signal(self, signal: Signal) -> io::Result<()> {
        match self.open_pidfd().map(|pidfd| pidfd_send_signal(pidfd, signal)) {
            None | Some(Ok(()) | Err(rustix::io::Errno::SRCH)) => Ok(()),
            Some(Err(error)) => Err(error.into()),
        }
    }

    /// Waits until the process has exited.
    ///
    /// # Errors
    /// Fails when the kernel does not support waiting on a pidfd (before Linux 5.3).
    pub(crate) async fn wait_for_exit(self) -> io::Result<()> {
        let Some(pidfd) = self.open_pidfd() else { return Ok(()) };
        // A pidfd becomes readable when its process ends.
        Readable::new(pidfd)?.wait().await
    }

    /// Sends SIGTERM, and SIGKILL if the process still runs after `grace`. Returns when the process has ended.
    ///
    /// # Errors
    /// Fails when the process cannot be signalled or waited for.
    pub(crate) async fn stop(self, grace: Duration) -> io::Result<Stopped> {
        self.signal(Signal::TERM)?;
        if tokio::time::timeout(grace, self.wait_for_exit()).await.is_ok_and(|result| result.is_ok()) {
            return Ok(Stopped::Gracefully);
        }
        self.signal(Signal::KILL)?;
        self.wait_for_exit().await?;
        Ok(Stopped::Killed)
    }
}

/// How a process was stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// It exited within the grace period after SIGTERM.
    Gracefully,
    /// It needed SIGKILL.
    Killed,
}

/// Returns the start time from the text of `/proc/PID/stat`, or `None` for a zombie. The process name in parentheses may contain
/// any character, so parsing starts after the last parenthesis.
fn parse_stat(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    let state = fields.next()?;
    if matches!(state, "Z" | "X") {
        return None;
    }
    // Start time is field 22 of the file; state was field 3.
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_time_is_parsed_even_if_the_process_name_contains_parentheses() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 1000 200";
        assert_eq!(parse_stat(stat), Some(987_654));
        assert_eq!(parse_stat(&stat.replace(" S 1", " Z 1")), None);
        assert_eq!(parse_stat("garbage"), None);
    }

    #[test]
    fn a_reused_pid_is_not_the_same_process() {
        let current = Process::current().unwrap();
        assert!(current.is_alive());
        assert!(!Process { started_ticks: current.started_ticks + 1, ..current }.is_alive());
    }

    #[tokio::test]
    async fn a_process_that_ignores_term_is_killed() {
        // The shell prints `ready` after setting the trap. So once the test has read that line, the shell ignores SIGTERM.
        let mut child = tokio::process::Command::new("sh")
            .args(["-c", "trap '' TERM; echo ready; exec sleep 1000"])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = [0; 6];
        tokio::io::AsyncReadExt::read_exact(&mut child.stdout.take().unwrap(), &mut line).await.unwrap();
        let process = Process::find(child.id().unwrap()).unwrap();
        let stopped = process.stop(Duration::from_millis(200)).await.unwrap();
        assert_eq!(stopped, Stopped::Killed);
        assert!(!child.wait().await.unwrap().success());
        assert!(!process.is_alive());
        process.signal(Signal::KILL).unwrap();
        process.wait_for_exit().await.unwrap();
    }
}
