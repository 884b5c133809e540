//! The clocks that the agent reads.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// CLOCK_BOOTTIME in ns. It keeps counting during suspend and never jumps, so every lease is measured on it (rule P5 in
/// docs/protocol.md).
#[must_use]
pub(crate) fn boottime_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0))
}

/// CLOCK_BOOTTIME in ms, for grace periods that must keep running during suspend.
#[must_use]
pub(crate) fn boottime_ms() -> u64 {
    boottime_ns() / 1_000_000
}

/// How long to sleep until `at_ns` of [`boottime_ns`].
#[must_use]
pub(crate) fn until(at_ns: u64) -> Duration {
    Duration::from_nanos(at_ns.saturating_sub(boottime_ns()))
}

/// Wall-clock time in ms. No lease or deadline depends on it (rule P4).
#[must_use]
pub(crate) fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
