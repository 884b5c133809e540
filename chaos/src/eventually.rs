//! Polling with a timeout, which tests use to wait for a condition.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Bound for anything that normally takes milliseconds; generous, because test machines stall.
pub const SOON: Duration = Duration::from_secs(60);
/// The shortest poll interval. It is short compared with any duration that a test checks.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// After a slow poll, the pause is this many times the poll's duration, so that polling leaves CPU for the awaited work.
const REST: u32 = 8;
/// The longest pause between polls.
const REST_MAX: Duration = Duration::from_millis(500);

/// Calls `look` until it returns `Ok`, and returns that value.
///
/// # Panics
/// When `bound` passes first, with `what` and the last reason that `look` gave.
#[track_caller]
pub fn eventually<T, E: Display>(what: &str, bound: Duration, mut look: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + bound;
    loop {
        let began = Instant::now();
        match look() {
            Ok(value) => return value,
            Err(reason) if Instant::now() >= deadline => {
                panic!("waited {} s for: {what}; last seen: {reason}", bound.as_secs())
            }
            Err(_) => std::thread::sleep((began.elapsed() * REST).clamp(LOOK_EVERY, REST_MAX)),
        }
    }
}

/// Repeats `condition` until it holds.
///
/// # Panics
/// When `bound` passes first.
#[track_caller]
pub fn eventually_true(what: &str, bound: Duration, mut condition: impl FnMut() -> bool) {
    eventually(what, bound, || if condition() { Ok(()) } else { Err("not yet") });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_the_first_value() {
        let mut looks = 0;
        let value = eventually("three looks", SOON, || {
            looks += 1;
            if looks == 3 { Ok(looks) } else { Err("too early") }
        });
        assert_eq!(value, 3);
    }

    #[test]
    #[should_panic(expected = "waited 0 s for: pigs that fly; last seen: they walk")]
    fn a_passed_bound_says_what_was_awaited() {
        eventually("pigs that fly", Duration::ZERO, || Err::<(), _>("they walk"));
    }
}
