//! The messages between the two halves of the host agent. The *core* makes decisions without doing I/O, and returns them as
//! effects. The event loop executes the effects, and reports the results back as events.
//!
//! - A *start intent* is the directory of an epoch. The agent creates it before spawning the shim, to record that it means to
//!   start the runner.
//! - The *link* is the agent's connection to a node of the cluster. On it, the agent regularly renews the host's *lease* to show
//!   that the host is alive.

use stratavore_proto::v1;

use super::deadline::{Deadline, DeadlineAndPolicy};
use crate::epoch::{RunnerKey, StatePosition};

/// One instruction to the event loop. The effects that one call into the core returns are executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send a message on the current link. Without a link the message is dropped, so only periodic messages are sent this way.
    Send(Box<v1::agent_message::Message>),
    /// Create a start intent for each key, and then sync `seen` to disk. `seen` is the position in the Raft log up to which the
    /// agent has seen start requests. Answered for each key by [`RunnerEvent::IntentRecorded`] or [`RunnerEvent::IntentFailed`].
    RecordIntents { keys: Vec<RunnerKey>, seen: StatePosition },
    /// Start the shim, with a first `deadline` (see [`Effect::SetDeadline`]). Answered by [`RunnerEvent::Observed`],
    /// [`RunnerEvent::EndedUnstarted`] or [`RunnerEvent::ShimStartFailed`].
    Spawn { key: RunnerKey, start: Box<v1::RunnerStart>, deadline: Deadline },
    /// Send the shim a deadline: the time by which it must have killed its runner (rules P5, P11 in docs/internals/protocol.md). The shim
    /// always accepts a deadline that is later than its current one, but accepts an earlier deadline only if `lower` is set (rule
    /// P13). Answered by [`RunnerEvent::DeadlineReported`].
    SetDeadline { key: RunnerKey, deadline: Deadline, lower: bool },
    /// Stop the runner with SIGINT, SIGTERM and SIGKILL in turn; `force` goes straight to SIGKILL. Idempotent.
    Stop { key: RunnerKey, force: bool, reason: String },
    /// Suspend the runner's processes, or let them continue. Idempotent. Answered by [`RunnerEvent::Observed`], if at all.
    SetPaused { key: RunnerKey, paused: bool },
    /// Record on disk that this epoch ends without ever having started. Answered by [`RunnerEvent::EndedUnstarted`].
    EndUnstarted { key: RunnerKey, state: v1::RunnerState, reason: String },
    /// The cluster has acknowledged the runner's end: let the shim exit, and mark the epoch's directory as acknowledged. The
    /// runner's output stays readable.
    DismissShim { key: RunnerKey },
    /// Remove the start intent of a runner that is no longer wanted.
    DiscardIntent { key: RunnerKey },
    /// The cluster asks about an epoch that is no longer in memory: read its exit record from disk. Answered by
    /// [`RunnerEvent::ExitReread`].
    RereadExit { key: RunnerKey },
    /// Measure the host's load and report it to the node.
    ReportLoad,
    /// Connect to another node, and keep the current link until the new node has answered (rule P17).
    Failover(FailoverRequest),
    /// Exit the agent. This follows a request to halt (see [`super::on_halt`]), once every runner has ended.
    Exit(HaltCause),
}

/// A request to connect to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverRequest {
    /// A description of the cause, for people to read.
    pub reason: String,
    pub cause: FailoverCause,
}

/// Why the agent looks for another node. In every case it uses the current link until another is established (rule P17).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverCause {
    /// The node does not answer lease renewals. A late answer cancels the failover, unless the agent has already sent its first
    /// message on a new connection. The silent node might only have been restarted, in which case QUIC is slow to notice that the
    /// old connection is dead. So the agent dials that node again, along with the other nodes.
    Unresponsive,
    /// The node knows of no Raft leader, and advises the agent to use another node. The agent switches only when another node has
    /// answered a lease renewal.
    NoLeader,
    /// The node is about to close the link.
    NodeStopping,
}

/// The reason of a stop for a drain. The cluster reads the word before the colon.
pub const DRAINED: &str = "restarted: its host is drained";

/// Why the agent stops its runners and exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HaltCause {
    /// Someone ran `stratavore-agent stop --runners` on this host.
    StopCommand,
    /// The machine is shutting down. Runners that are allowed to move continue on other hosts.
    HostShutdown,
    /// The cluster removed this host (rule P18).
    Removed,
}

impl HaltCause {
    /// The stop reason that is recorded for each runner.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::StopCommand => "host_stopped",
            Self::HostShutdown => "host_shutdown",
            Self::Removed => "host_removed",
        }
    }
}

/// What the event loop learnt about one runner.
#[derive(Debug, Clone, PartialEq)]
pub enum RunnerEvent {
    /// The start intent exists, and the position `seen` of [`Effect::RecordIntents`] has been synced to disk.
    IntentRecorded,
    /// The start intent could not be created; nothing was started.
    IntentFailed { cause: String },
    /// The runner's state, from its shim or its exit record.
    Observed(v1::Observation),
    /// The connection to a running shim was lost and re-established.
    Reconnected(v1::Observation),
    /// The shim reports its current deadline, and whether its runner keeps running or stops when the host loses contact with the
    /// leader. The value is `None` if the shim did not answer.
    DeadlineReported(Option<DeadlineAndPolicy>),
    /// It is now recorded on disk that the epoch has ended without ever having started.
    EndedUnstarted(v1::Observation),
    /// The shim could not be started for lack of a resource (disk, processes). Nothing runs, and the core tries again later.
    ShimStartFailed { cause: String },
    /// The exit record that [`Effect::RereadExit`] asked for.
    ExitReread(v1::Observation),
}
