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
    /// docs/internals/protocol.md).
    pub request_id: Option<Uuid>,
    /// The wall-clock time at which the command was proposed. Applying the entry advances the replicated state's clock to this
    /// time, unless that clock is already later (rule P4).
    pub at: Millis,
    /// The Raft term in which the leader decided on the command. It is set only for the leader's own decisions. The state machine
    /// refuses an entry that was decided in one term and appended to the log in another (rule P7).
    pub term: Option<u64>,
    pub command: Command,
}

/// The position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
}
