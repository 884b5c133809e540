//! The effects that the core asks the shell to execute, and the events that the shell reports back. The *core* makes the agent's
//! decisions without I/O, and the *shell* does the I/O for it.
//!
//! A *shim* is the process that owns one runner's terminal and outlives the agent. An *epoch* is one start of a runner. A *start
//! intent* is the runner's directory, which the agent creates before it spawns the shim. The *link* is the agent's connection to a
//! node.

use stratavore_proto::v1;

use super::deadline::{Deadline, ShimLease};
use crate::epoch::{Epoch, RunnerKey};

/// One command to the shell. The effects of one call are executed in order; results come back as inputs.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send a message on the current link. Without a link the message is dropped, so only periodic messages are sent this way.
    Send(Box<v1::agent_message::Message>),
    /// Create an empty directory for each key, then sync to disk `seen`, the Raft index up to which the agent has seen start requests.
    /// Answered for each key by [`RunnerEvent::IntentRecorded`] or [`RunnerEvent::IntentFailed`].
    RecordIntents { keys: Vec<RunnerKey>, seen: Epoch },
    /// Start the shim, with a first `deadline` (see [`Effect::SetDeadline`]). Answered by [`RunnerEvent::Observed`],
    /// [`RunnerEvent::EndedUnstarted`] or [`RunnerEvent::StartDeferred`].
    Spawn { key: RunnerKey, start: Box<v1::RunnerStart>, deadline: Deadline },
    /// Send the shim the time by which it must have killed its runner, unless a later time follows (rules P5, P11 in docs/protocol.md).
    /// The shim moves its deadline to an earlier time only if `lower` is set (rule P13). Answered by [`RunnerEvent::LeaseReported`].
    SetDeadline { key: RunnerKey, deadline: Deadline, lower: bool },
    /// Stop the runner with SIGINT, SIGTERM and SIGKILL in turn; `force` goes straight to SIGKILL. Idempotent.
    Stop { key: RunnerKey, force: bool, reason: String },
    /// Record on disk that this epoch ends without ever having started. Answered by [`RunnerEvent::EndedUnstarted`].
    EndUnstarted { key: RunnerKey, state: v1::RunnerState, reason: String },
    /// The cluster has acknowledged the runner's end: let the shim exit, and mark the directory as acknowledged. The output stays
    /// readable.
    DismissShim { key: RunnerKey },
    /// Remove the start intent of a runner that is no longer wanted.
    DiscardIntent { key: RunnerKey },
    /// The cluster asks about an epoch that is no longer in memory: read its exit record from disk. Answered by
    /// [`RunnerEvent::ExitReread`].
    RereadExit { key: RunnerKey },
    /// Sample the host and send a load report.
    ReportLoad,
    /// Connect to another node, and keep the current link until that node has answered (rule P17).
    Failover(FailoverRequest),
    /// Exit the agent: [`super::on_halt`] was called, and every runner has ended.
    Exit(HaltCause),
}

/// A request to connect to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverRequest {
    pub reason: String,
    pub kind: FailoverCause,
}

/// Why the agent looks for another node. In every case it uses the current link until another is established (rule P17).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverCause {
    /// The node does not answer lease renewals. The failover is cancelled if it answers before the agent has introduced itself on a new
    /// connection. The silent node is dialled again along with the others: it may have been restarted, which QUIC notices late.
    Unresponsive,
    /// The node has no leader and advises the agent to leave. The agent switches only when another node has answered a lease renewal.
    NoLeader,
    /// The node is about to close the link.
    NodeStopping,
}

/// Why the agent ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HaltCause {
    /// Someone ran `stratavore-agent stop --runners` on this host.
    HostStopped,
    /// The machine is shutting down: runners that may run elsewhere continue there.
    HostShutdown,
    /// The cluster removed this host (rule P18).
    Removed,
}

impl HaltCause {
    /// The stop reason that is recorded for each runner.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::HostStopped => "host_stopped",
            Self::HostShutdown => "host_shutdown",
            Self::Removed => "host_removed",
        }
    }
}

/// What the shell learnt about one runner.
#[derive(Debug, Clone, PartialEq)]
pub enum RunnerEvent {
    /// The runner's directory exists, and the Raft index of its start request is on disk.
    IntentRecorded,
    /// The directory could not be made; nothing was started.
    IntentFailed { cause: String },
    /// The runner's state, from its shim or its exit record.
    Observed(v1::Observation),
    /// The connection to a running shim was lost and re-established.
    Readopted(v1::Observation),
    /// The shim's current deadline; `None` when the shim did not answer.
    LeaseReported(Option<ShimLease>),
    /// The end of an epoch that never started is on disk.
    EndedUnstarted(v1::Observation),
    /// The shim could not be started for lack of a resource (disk, processes). Nothing runs, and the core tries again later.
    StartDeferred { cause: String },
    /// The exit record that [`Effect::RereadExit`] asked for.
    ExitReread(v1::Observation),
}
