//! Computes how long the host agent waits before it tries again to connect to a node of the cluster. The waits follow a capped
//! exponential backoff with jitter, so that when a node dies, the hosts that were connected to it do not all reconnect at once.

use std::time::Duration;

use stratavore_settings::backoff::doubled;
use stratavore_settings::timer::Timer;

/// Shortest and longest wait.
const WAIT_MIN: Duration = Duration::from_millis(200);
pub(super) const WAIT_MAX: Duration = Duration::from_secs(8);

/// After a connection has lasted this long, the backoff starts from the shortest wait again.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The number of waits since the last reset.
    wait_count: u32,
}

impl Backoff {
    pub(super) fn reset(&mut self) {
        self.wait_count = 0;
    }

    /// The next wait: a random time between [`WAIT_MIN`] and a ceiling that doubles with each call, up to [`WAIT_MAX`].
    pub(super) fn next_wait(&mut self) -> Duration {
        let ceiling = doubled(WAIT_MIN, self.wait_count, Timer::Redial.length(WAIT_MAX));
        self.wait_count = self.wait_count.saturating_add(1);
        let spread = ceiling.saturating_sub(WAIT_MIN);
        WAIT_MIN + spread.mul_f64(f64::from(random_u32()) / f64::from(u32::MAX))
    }
}

/// Returns a random number, or the middle of the range if the system's random source fails. That fallback is safe, because jitter
/// has no role in security.
fn random_u32() -> u32 {
    getrandom::u32().unwrap_or(u32::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_stay_within_the_limits_and_a_reset_returns_to_the_shortest() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.next_wait(), WAIT_MIN);
        for _ in 0..100 {
            let wait = backoff.next_wait();
            assert!((WAIT_MIN..=WAIT_MAX).contains(&wait), "{wait:?}");
        }
        backoff.reset();
        assert_eq!(backoff.next_wait(), WAIT_MIN);
    }
}
