//! The limits that several layers of the node must agree on.

use std::time::Duration;

/// The most agents that one node serves.
pub(crate) const LINKS_MAX: usize = 20_000;

/// The maximum number of established API connections. Each takes up to about 100 KiB of memory.
pub(crate) const CONNECTIONS_MAX: usize = 8192;

/// The maximum size of an encoded request. It equals the size limit of a Raft entry (rule P23).
pub(crate) const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// The time limit for an agent to accept a new stream or to answer on it. A healthy agent needs one round trip.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The most concurrent calls on one connection. Each call is one HTTP/2 stream. Further calls wait in the client.
pub(crate) const STREAMS_MAX: u32 = 256;

/// The size limit for the headers of one call. Normal headers take less than 1 KiB. The details of an error are also sent in a
/// header, and take less than 12 KiB.
pub(crate) const HEADERS_BYTES_MAX: u32 = 16 * 1024;

/// The time between HTTP/2 pings. With [`KEEPALIVE_TIMEOUT`], this detects a dead client within half a minute.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client can reset a stream before the server has accepted it. If more than this many such streams are pending, the server
/// closes the connection. This is a defence against the "rapid reset" attack on HTTP/2.
pub(crate) const RESETS_PENDING_MAX: usize = 64;
