//! Simulated true time, and the machines' clocks, which drift from it.

/// True time since the start of the simulation, in nanoseconds.
pub(super) type Ns = u64;

pub(super) const MS: Ns = 1_000_000;
pub(super) const SECOND: Ns = 1000 * MS;

/// The wall time at which every simulation starts, in ms since the Unix epoch.
const BEGAN_UNIX_MS: u64 = 1_700_000_000_000;

/// A monotonic clock whose rate is slightly wrong: CLOCK_BOOTTIME of a host, CLOCK_MONOTONIC of a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    /// The clock showed `shown` at the true time `since`.
    shown: Ns,
    since: Ns,
    /// The rate error in parts per million. The protocol allows one percent either way (rules P5, P7 in
    /// docs/internals/protocol.md).
    ppm: i64,
}

const MILLION: i128 = 1_000_000;

/// The rate error of a clock that has stopped.
pub(super) const STANDS_STILL: i64 = -1_000_000;

impl Clock {
    pub(super) const fn new(shown: Ns, since: Ns, ppm: i64) -> Self {
        Self { shown, since, ppm }
    }

    /// The clock's reading at the true time `now`.
    pub(super) fn at(&self, now: Ns) -> Ns {
        let passed = i128::from(now.saturating_sub(self.since));
        let counted = passed * (MILLION + i128::from(self.ppm)) / MILLION;
        self.shown + u64::try_from(counted).unwrap_or(u64::MAX)
    }

    /// The first true time at which it shows `local` or more.
    pub(super) fn when(&self, local: Ns) -> Ns {
        let to_count = i128::from(local.saturating_sub(self.shown));
        let rate = (MILLION + i128::from(self.ppm)).max(1);
        let passed = (to_count * MILLION + rate - 1) / rate;
        self.since.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX)).saturating_add(1)
    }
}

/// Wall time at the true time `now`, in ms since the Unix epoch.
pub(super) const fn wall_ms(now: Ns) -> u64 {
    BEGAN_UNIX_MS + now / MS
}

/// Formats a time as `12.345 s` for the event log.
pub(super) fn format_time(at: Ns) -> String {
    format!("{:>8}.{:03} s", at / SECOND, at % SECOND / MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_is_the_inverse_of_at() {
        for ppm in [-10_000, -1, 0, 333, 10_000] {
            let clock = Clock::new(5 * SECOND, 77, ppm);
            for local in [6 * SECOND, 61 * SECOND + 12_345, 600 * SECOND] {
                let when = clock.when(local);
                assert!(clock.at(when) >= local, "{ppm} {local}");
                assert!(clock.at(when - 3) <= local, "{ppm} {local}");
            }
        }
    }
}
