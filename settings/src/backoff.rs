//! Pauses between attempts that keep failing.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// Any pause has reached its limit after this many doublings.
const DOUBLINGS_MAX: usize = 100;

/// Returns `first` doubled `times` times, but at most `max`. The result has the precision of an `f32`.
#[must_use]
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    ExponentialBuilder::new()
        .with_min_delay(first.min(max))
        .with_max_delay(max)
        .with_max_times(DOUBLINGS_MAX)
        .build()
        .nth(times as usize)
        .unwrap_or(max)
}

/// The pauses of a loop that never gives up.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    /// The number of pauses since the last reset.
    count: u32,
}

impl Backoff {
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, count: 0 }
    }

    pub fn next_pause(&mut self) -> Duration {
        let pause = doubled(self.first, self.count, self.max);
        self.count = self.count.saturating_add(1);
        pause
    }

    pub const fn reset(&mut self) {
        self.count = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit() {
        let pause = |times| doubled(Duration::from_secs(1), times, Duration::from_secs(5)).as_secs();
        assert_eq!([0, 1, 2, 3, u32::MAX].map(pause), [1, 2, 4, 5, 5]);
        assert_eq!(doubled(Duration::from_secs(2), 0, Duration::from_secs(1)), Duration::from_secs(1));
    }

    #[test]
    fn a_reset_returns_to_the_first_pause() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(500));
        assert_eq!([(); 5].map(|()| backoff.next_pause().as_millis()), [100, 200, 400, 500, 500]);
        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_millis(100));
    }
}
