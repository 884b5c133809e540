//! Describes how a process exited: its `wait` status and resource usage.
//!
//! If a runner has a PID namespace, the agent's own *init* process is pid 1 there, and the runner's command is its child. The init sends
//! this description over a pipe to the *shim*, the process that supervises the runner.

use rustix::process::Pid;

/// The length of an init's report: four `u64` values, the fields of [`ProcessExit`] in order.
const INIT_REPORT_BYTES: usize = 32;

/// How a process ended, and which resources it used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessExit {
    /// The raw status from `wait`.
    pub status: i32,
    /// CPU time in user mode, in microseconds.
    pub user_us: u64,
    /// CPU time in the kernel, in microseconds.
    pub system_us: u64,
    pub max_rss_bytes: u64,
}

/// The result of waiting for a child process.
#[derive(Debug)]
pub(super) enum WaitResult {
    Ended(Pid, ProcessExit),
    /// There are children, but none has exited.
    Nothing,
    /// No child is left. For a subreaper, which inherits its orphaned descendants, this means that all descendants are gone.
    NoChildren,
}

impl ProcessExit {
    /// Exit code, unless a signal ended it.
    pub const fn code(&self) -> Option<i32> {
        if libc::WIFEXITED(self.status) { Some(libc::WEXITSTATUS(self.status)) } else { None }
    }

    /// The signal that ended it.
    pub const fn signal(&self) -> Option<i32> {
        if libc::WIFSIGNALED(self.status) { Some(libc::WTERMSIG(self.status)) } else { None }
    }

    /// Whether SIGKILL ended the process, or it exited with 137, as a shell does whose child was killed.
    pub fn was_killed(&self) -> bool {
        self.signal() == Some(libc::SIGKILL) || self.code() == Some(128 + libc::SIGKILL)
    }

    /// Whether a core file was written.
    pub const fn core_dumped(&self) -> bool {
        libc::WIFSIGNALED(self.status) && libc::WCOREDUMP(self.status)
    }

    /// Decodes an init's report.
    pub fn from_report(bytes: &[u8]) -> Option<Self> {
        let field =
            |at: usize| bytes.get(at * 8..at * 8 + 8)?.first_chunk::<8>().map(|raw| u64::from_le_bytes(*raw));
        Some(Self {
            status: i32::try_from(field(0)?).ok()?,
            user_us: field(1)?,
            system_us: field(2)?,
            max_rss_bytes: field(3)?,
        })
    }

    /// Encodes the report that an init sends.
    pub fn report(&self) -> [u8; INIT_REPORT_BYTES] {
        let mut out = [0; INIT_REPORT_BYTES];
        let status = u64::try_from(self.status).unwrap_or(0);
        for (at, value) in [status, self.user_us, self.system_us, self.max_rss_bytes].into_iter().enumerate()
        {
            out[at * 8..at * 8 + 8].copy_from_slice(&value.to_le_bytes());
        }
        out
    }
}
