//! Exit codes of the host agent, `stratavore-agent`, and the error type that carries them.

use stratavore_settings::failure;

/// The exit codes of failures. The codes up to 8 have the same meaning as in the `stratavore` command-line client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// A failure that fits no other code.
    Generic = 1,
    /// The arguments or the data directory are not valid.
    Usage = 2,
    /// The cluster refused the join token or this host's key.
    Permission = 4,
    /// Another process is using the data directory, or the directory already belongs to another host or cluster.
    Conflict = 5,
    /// No node could be reached.
    Unreachable = 7,
    /// The operation did not finish in time.
    Timeout = 8,
    /// The cluster has removed this host. The host agent has stopped every command that it ran for the cluster, and restarting
    /// the host agent is pointless (rule P18 in docs/internals/protocol.md).
    Removed = 20,
}

/// The error of a `stratavore-agent` subcommand, with its exit code.
pub(crate) type Failure = failure::Failure<Code>;

impl failure::Code for Code {
    const GENERIC: Self = Self::Generic;

    fn cause(self) -> &'static str {
        match self {
            Self::Usage => "the arguments or the data directory are not valid",
            Self::Permission => "the token or the key was refused",
            Self::Conflict => "a data directory can be used by only one process, for one host in one cluster",
            Self::Unreachable => "no node replied",
            Self::Timeout => "the time ran out",
            Self::Removed => "this host was removed from the cluster",
            Self::Generic => "a failure that fits no other code",
        }
    }
}
