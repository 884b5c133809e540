//! The node's side of the QUIC connections to host agents. A *link* is one agent's established connection, and the `hub` is the
//! table of links.
//!
//! Over a link, the node tells the agent which runners to run (`Desired`), and receives reports about those runners. The node
//! also receives *lease renewals*, the periodic messages by which a host shows that it is alive. When a person views a runner's
//! terminal or logs, the node opens a stream to the agent.
//!
//! In the diagram, lower-case names are modules and capitalised names are messages. `control` reads the agent's messages.
//! `ingest` proposes the agent's reports to Raft and then acknowledges them with `ObservedAck`. A `Grant` answers a lease
//! renewal. `Welcome` is the node's answer to the agent's first message.
//!
//! ```text
//!  from the agent:  endpoint -> handshake -> control -+-> ingest (Report) -----------> ObservedAck
//!                                                     +-> leader::liveness (renewals) -> Grant
//!
//!  to the agent:    hosts::dispatch (Welcome, Desired) ---> the agent's link in the hub
//!                   relay (terminal and log streams) -----> the agent's link in the hub
//! ```

pub(crate) mod bundle;
pub(crate) mod control;
mod driver;
pub(crate) mod endpoint;
pub(crate) mod handshake;
pub(crate) mod hello;
pub(crate) mod ingest;
pub(crate) mod renewals;
mod reset;
mod tcp;

use std::time::Duration;

/// The time limit for a newly connected agent to send its first message, the `Hello`.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the node waits for an agent to read the message that says why its connection is being closed. This is short because a
/// host that is removed from the cluster must be disconnected within two seconds (rule P18 in docs/internals/protocol.md).
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The codes with which the node closes a QUIC connection. They help a person who reads a packet trace.
pub(crate) mod close {
    /// The link has ended for a reason that has no code of its own.
    pub(crate) const ENDED: u32 = 0;
    /// The node has refused the connection during the handshake.
    pub(crate) const REFUSED: u32 = 1;
    /// The host was removed from the cluster, or the cluster does not accept its public key.
    pub(crate) const REMOVED: u32 = 2;
    /// The host has opened a newer connection.
    pub(crate) const REPLACED: u32 = 3;
    /// The node is stopping, or is rebuilding its copy of the replicated state.
    pub(crate) const STOPPING: u32 = 4;
    /// The agent's send queue is full.
    pub(crate) const TOO_SLOW: u32 = 5;
    /// The agent has violated the protocol.
    pub(crate) const PROTOCOL: u32 = 6;
}
