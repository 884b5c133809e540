//! The monotonic clock that the host agent reads.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns `CLOCK_BOOTTIME` in nanoseconds. This clock keeps counting during suspend and never jumps, so leases are measured on
/// it (rule P5 in docs/internals/protocol.md).
#[must_use]
pub(crate) fn boottime_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0))
}

/// Returns `CLOCK_BOOTTIME` in milliseconds, for timeouts that must keep running during suspend.
#[must_use]
pub(crate) fn boottime_ms() -> u64 {
    boottime_ns() / 1_000_000
}

/// Returns the time left until [`boottime_ns`] reaches `at_ns`, or zero if that moment has passed.
#[must_use]
pub(crate) fn time_until(at_ns: u64) -> Duration {
    Duration::from_nanos(at_ns.saturating_sub(boottime_ns()))
}
