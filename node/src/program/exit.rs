//! Exit codes of `stratavored`, the node daemon, and the one error type that carries them out of the library.

use stratavore_settings::failure;

/// Why the process ends; the number is what a supervisor or script sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// Anything without a code of its own.
    Generic = 1,
    /// Wrong arguments or configuration: starting again changes nothing.
    Usage = 2,
    /// `join`: the cluster refused the token or the key.
    Permission = 4,
    /// The data directory or a port is in use by something else.
    Conflict = 5,
    /// `join`: no server answered.
    Unreachable = 7,
    /// The stored data is damaged; the message names the file and the remedy.
    Corrupt = 10,
    /// The Raft log has lost entries that this node once acknowledged (rule P19 in docs/protocol.md).
    BelowHighWaterMark = 11,
    /// Storage or a vital task failed while the node ran. Starting it again may help.
    Fatal = 12,
    /// This node was removed from the cluster: its id and its data directory cannot be used again.
    Removed = 13,
}

/// What went wrong and what to do next, in the words the operator sees.
pub type Failure = failure::Failure<Code>;

impl failure::Code for Code {
    const GENERIC: Self = Self::Generic;

    fn cause(self) -> &'static str {
        match self {
            Self::Generic => "the operating system or the environment refused",
            Self::Usage => "the arguments or the configuration are not valid",
            Self::Conflict => "processes, nodes and clusters cannot share a port or a data directory",
            Self::Corrupt => "stored data is not what was written",
            Self::BelowHighWaterMark => "the log has lost entries that this node had acknowledged",
            Self::Fatal => "storage or a vital task failed",
            Self::Permission => "the cluster requires a valid token or a registered key",
            Self::Unreachable => "none of the listed servers answered",
            Self::Removed => "an operator removed this node with `stratavore cluster remove`",
        }
    }
}
