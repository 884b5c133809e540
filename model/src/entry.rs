//! The entries of the Raft log, as the state machine receives them.

use uuid::Uuid;

use crate::command::Command;
use crate::identity::Actor;
use crate::time::Millis;

/// One proposed command, with its sender, time and request id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Who sent the command: a user, a host, a node, or the cluster itself.
    pub actor: Actor,
    /// Set whenever a user asks for a change. A retry carries the same id, so that it takes effect only once (rule P25 in
    /// docs/protocol.md).
    pub request_id: Option<Uuid>,
    /// The wall time of the proposal. The clock of the replicated state moves forward to this time, but never back (rule P4).
    pub at: Millis,
    /// For a decision of the leader, the Raft term in which it was made. The entry is refused if it was appended in another term (rule P7).
    pub term: Option<u64>,
    pub command: Command,
}

/// The position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
}
