//! The exit codes of `stratavored`, the node daemon, and the error type that carries an exit code up to `main`.

use stratavore_settings::failure;

/// Why the process ends. The number is the exit code that a service manager or script sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// Any failure that has no more specific code.
    Generic = 1,
    /// The arguments or the configuration are invalid. Starting again will not help.
    Usage = 2,
    /// In `stratavored join`, the cluster refused the join token or this node's public key.
    Permission = 4,
    /// The data directory or a port is in use by something else.
    Conflict = 5,
    /// In `stratavored join`, none of the cluster's nodes answered.
    Unreachable = 7,
    /// The stored data is damaged; the message names the file and the remedy.
    Corrupt = 10,
    /// The Raft log has lost entries that this node once acknowledged: it ends before the *high-water mark*, a separate record of
    /// how far the log was synced to disk (rule P19 in docs/internals/protocol.md).
    BelowHighWaterMark = 11,
    /// Storage or a vital task failed while the node ran. Starting it again might help.
    Fatal = 12,
    /// This node was removed from the cluster: its id and its data directory cannot be used again.
    Removed = 13,
}

/// An error that ends the process. It holds the exit code, and texts that tell the operator what went wrong and what to do next.
pub type Failure = failure::Failure<Code>;

impl failure::Code for Code {
    const GENERIC: Self = Self::Generic;

    fn cause(self) -> &'static str {
        match self {
            Self::Generic => "an operation failed in the operating system or the environment",
            Self::Usage => "the arguments or the configuration are not valid",
            Self::Conflict => "a port or the data directory is in use by another process, node or cluster",
            Self::Corrupt => "the stored data is damaged",
            Self::BelowHighWaterMark => "the Raft log has lost entries that this node had acknowledged",
            Self::Fatal => "storage or a vital task failed",
            Self::Permission => "the cluster requires a valid token or a registered key",
            Self::Unreachable => "none of the listed servers answered",
            Self::Removed => "an operator removed this node with `stratavore cluster remove`",
        }
    }
}
