//! Flow control of connections that carry many streams: agents to nodes, nodes to each other, clients to nodes.
//!
//! A connection's window is the sum of its streams' windows, so a stalled reader blocks only its own stream. With a smaller window, a few
//! stalled readers would also block the agent's lease renewals, without which healthy runners are stopped.

/// The window of one stream. It lets a terminal's output flow at 5 MB/s over a round trip of 50 ms.
pub const STREAM_BYTES: u32 = 256 * 1024;

/// How many streams a node may have open to one agent, for attached terminals and for requests.
pub const AGENT_STREAMS_MAX: u32 = 256;

/// The window of a connection with at most this many concurrent streams.
#[must_use]
pub const fn connection_bytes(streams_max: u32) -> u32 {
    streams_max.saturating_mul(STREAM_BYTES)
}
