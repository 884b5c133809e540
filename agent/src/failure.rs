//! Exit codes of `stratavore-agent`, and the error type that carries them.

use stratavore_settings::failure;

/// The exit codes of failures. Those up to 8 mean the same as in the `stratavore` command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// Anything without a code of its own.
    Generic = 1,
    /// Wrong arguments.
    Usage = 2,
    /// Token or key refused.
    Permission = 4,
    /// The data directory is in use, or belongs to a cluster already.
    Conflict = 5,
    /// No node could be reached.
    Unreachable = 7,
    /// Not done in time.
    Timeout = 8,
    /// The cluster removed this host. Every runner is stopped, and restarting the agent is pointless (rule P18 in docs/protocol.md).
    Removed = 20,
}

/// A command that failed.
pub(crate) type Failure = failure::Failure<Code>;

impl failure::Code for Code {
    const GENERIC: Self = Self::Generic;

    fn cause(self) -> &'static str {
        match self {
            Self::Usage => "the arguments or the data directory are not valid",
            Self::Permission => "the token or the key was refused",
            Self::Conflict => "a data directory serves one process, one host and one cluster",
            Self::Unreachable => "no node replied",
            Self::Timeout => "the time ran out",
            Self::Removed => "this host was removed from the cluster",
            Self::Generic => "a failure that fits no other code",
        }
    }
}
