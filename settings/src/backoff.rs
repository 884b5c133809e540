//! Pauses between attempts that keep failing.

use std::time::Duration;

/// Returns `first` doubled `times` times, but at most `max`.
#[must_use]
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit() {
        let pause = |times| doubled(Duration::from_secs(1), times, Duration::from_secs(5)).as_secs();
        assert_eq!([0, 1, 2, 3, u32::MAX].map(pause), [1, 2, 4, 5, 5]);
    }
}
