//! Flow control of connections that carry many streams: agents to nodes, nodes to each other, clients to nodes.
//!
//! A connection may hold as much unread data as all its streams together. So a reader that stops blocks only its own stream: with less,
//! a few such readers would also block the renewals that keep healthy work alive.

/// Unread bytes per stream: a terminal's output flows at 5 MB/s over a round trip of 50 ms.
pub const STREAM_BYTES: u32 = 256 * 1024;

/// Streams that a node may have open to one agent: viewers, and requests.
pub const AGENT_STREAMS_MAX: u32 = 256;

/// The window of a connection with at most this many concurrent streams.
#[must_use]
pub const fn of_connection(streams_max: u32) -> u32 {
    streams_max.saturating_mul(STREAM_BYTES)
}
