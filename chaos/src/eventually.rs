//! Polling with a timeout, which tests use to wait for a condition.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The timeout for anything that normally takes milliseconds; generous, because test machines stall.
pub const SOON: Duration = Duration::from_secs(60);
/// The shortest poll interval. It is short compared with any duration that a test checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After a slow poll, the pause is this many times the poll's duration, so that polling leaves CPU for the awaited work.
const PAUSE_FACTOR: u32 = 8;
/// The longest pause between polls.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Calls `poll` until it returns `Ok`, and returns that value.
///
/// # Panics
/// When `bound` elapses first. The message has `what` and the last error from `poll`.
#[track_caller]
pub fn eventually<T, E: Display>(what: &str, bound: Duration, mut poll: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + bound;
    loop {
        let began = Instant::now();
        match poll() {
            Ok(value) => return value,
            Err(reason) if Instant::now() >= deadline => {
                panic!("waited {} s for: {what}; last seen: {reason}", bound.as_secs())
            }
            Err(_) => std::thread::sleep((began.elapsed() * PAUSE_FACTOR).clamp(POLL_INTERVAL, PAUSE_MAX)),
        }
    }
}

/// Repeats `condition` until it holds.
///
/// # Panics
/// When `bound` elapses first.
#[track_caller]
pub fn eventually_true(what: &str, bound: Duration, mut condition: impl FnMut() -> bool) {
    eventually(what, bound, || if condition() { Ok(()) } else { Err("not yet") });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_the_first_ok_value() {
        let mut polls = 0;
        let value = eventually("the third poll", SOON, || {
            polls += 1;
            if polls == 3 { Ok(polls) } else { Err("too early") }
        });
        assert_eq!(value, 3);
    }

    #[test]
    #[should_panic(expected = "waited 0 s for: pigs that fly; last seen: they walk")]
    fn a_timeout_names_what_was_awaited() {
        eventually("pigs that fly", Duration::ZERO, || Err::<(), _>("they walk"));
    }
}
