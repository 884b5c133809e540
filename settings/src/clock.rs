//! The wall clock. It can jump, so no lease or deadline depends on it (rule P4 in docs/internals/protocol.md).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch, or 0 if the clock is set to a time before it.
#[must_use]
pub fn unix_ms() -> u64 {
    u64::try_from(since_1970().as_millis()).unwrap_or(u64::MAX)
}

/// [`unix_ms`] in the type that the API has for times.
#[must_use]
pub fn signed_unix_ms() -> i64 {
    i64::try_from(unix_ms()).unwrap_or(i64::MAX)
}

/// Seconds since the Unix epoch, or 0 if the clock is set to a time before it.
#[must_use]
pub fn unix_s() -> u64 {
    since_1970().as_secs()
}

fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
