//! Describes how a process exited: its `wait` status and resource usage.
//!
//! If a runner has a PID namespace, pid 1 in that namespace is a small *init* process that Stratavore provides, and the command
//! is the init's child. Only the init can then `wait` for the command, so the init sends a [`ProcessExit`] to the shim over a
//! pipe.

use rustix::process::Pid;

/// The length of an encoded [`ProcessExit`]: its four fields in order, each as a `u64`.
const ENCODED_BYTES: usize = 32;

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
    NoneExited,
    /// No child is left. If the waiting process is a subreaper (a process that inherits its orphaned descendants), this means
    /// that all its descendants are gone.
    NoChildren,
}

impl ProcessExit {
    /// The exit code, or `None` if a signal ended the process.
    pub const fn code(&self) -> Option<i32> {
        if libc::WIFEXITED(self.status) { Some(libc::WEXITSTATUS(self.status)) } else { None }
    }

    /// The signal that ended the process, if any.
    pub const fn signal(&self) -> Option<i32> {
        if libc::WIFSIGNALED(self.status) { Some(libc::WTERMSIG(self.status)) } else { None }
    }

    /// Whether the process was ended by SIGKILL or exited with code 137. A shell exits with that code when SIGKILL has ended its
    /// child.
    pub fn was_killed(&self) -> bool {
        self.signal() == Some(libc::SIGKILL) || self.code() == Some(128 + libc::SIGKILL)
    }

    /// Whether a core file was written.
    pub const fn core_dumped(&self) -> bool {
        libc::WIFSIGNALED(self.status) && libc::WCOREDUMP(self.status)
    }

    /// Decodes the bytes that an init has sent.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let field = |index: usize| {
            bytes.get(index * 8..index * 8 + 8)?.first_chunk::<8>().map(|raw| u64::from_le_bytes(*raw))
        };
        Some(Self {
            status: i32::try_from(field(0)?).ok()?,
            user_us: field(1)?,
            system_us: field(2)?,
            max_rss_bytes: field(3)?,
        })
    }

    /// Encodes this value for an init to send.
    pub fn encode(&self) -> [u8; ENCODED_BYTES] {
        let mut out = [0; ENCODED_BYTES];
        let status = u64::try_from(self.status).unwrap_or(0);
        for (index, value) in
            [status, self.user_us, self.system_us, self.max_rss_bytes].into_iter().enumerate()
        {
            out[index * 8..index * 8 + 8].copy_from_slice(&value.to_le_bytes());
        }
        out
    }
}
