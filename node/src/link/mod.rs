//! The node's side of the QUIC connections to agents. A *link* is one agent's established connection, and the
//! `hub` is the table of links. Over a link the node sends the runners that the host should run (`Desired`),
//! receives reports about them and lease renewals, and opens streams for people who view a runner's terminal
//! or logs.
//!
//! In the diagram, lower-case names are modules and capitalised names are messages. `ingest` proposes the
//! agent's reports to Raft and then acknowledges them, and a `Grant` answers a lease renewal.
//!
//! ```text
//!  agent == QUIC ==> endpoint -> handshake -> link --+--> ingest ---> propose Report ---> ObservedAck
//!                                    |                  +--> leader::liveness (renewals) --> Grant
//!                                   hub <--- dispatch (Welcome, Desired)   <--- relay (attach, logs, screen, input)
//! ```

pub(crate) mod bundle;
pub(crate) mod certificate;
pub(crate) mod control;
mod driver;
pub(crate) mod endpoint;
pub(crate) mod handshake;
pub(crate) mod hello;
pub(crate) mod hub;
pub(crate) mod ingest;
pub(crate) mod relay;
mod reset;

use std::time::Duration;

/// The most frames that may be queued for one agent. A full queue means that the agent has not read for
/// seconds. Its link is then closed, and it is sent all its runners again when it reconnects.
pub(crate) const SEND_QUEUE_CAPACITY: usize = 1024;

/// How long a new connection may take to send its first message, the `Hello`.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an agent gets to read the message that says why its connection is closed. A removed host must be
/// disconnected within two seconds (rule P18 in docs/protocol.md).
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an agent may take to accept a stream or to answer on it. A healthy agent needs one round trip.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The most agents that one node serves.
pub(crate) const LINKS_MAX: usize = 20_000;

/// Application close codes, for reading packet traces.
pub(crate) mod close {
    pub(crate) const ENDED: u32 = 0;
    pub(crate) const REFUSED: u32 = 1;
    /// The host was removed from the cluster, or its key is not admitted.
    pub(crate) const REMOVED: u32 = 2;
    /// The host has opened a newer connection.
    pub(crate) const REPLACED: u32 = 3;
    /// The node is stopping, or is rebuilding its state.
    pub(crate) const STOPPING: u32 = 4;
    pub(crate) const TOO_SLOW: u32 = 5;
    /// The agent has violated the protocol.
    pub(crate) const PROTOCOL: u32 = 6;
}
