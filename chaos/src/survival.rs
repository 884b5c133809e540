//! Sets the length of survival tests, which check that a cluster survives injected faults. `make test` runs their short
//! form of one round, and `make test-long` runs the long form of several rounds.

use std::time::{Duration, Instant};

/// The environment variable with the number of rounds. The default of 1 selects the short form.
pub const ROUNDS_VARIABLE: &str = "STRATAVORE_SURVIVAL_ROUNDS";

/// This many rounds take days, so a larger number is probably a typo.
const ROUNDS_MAX: u32 = 1_000;

/// Returns the number of rounds that each survival test runs.
///
/// # Panics
/// When [`ROUNDS_VARIABLE`] is not a valid number of rounds.
#[must_use]
pub fn rounds() -> u32 {
    let value = std::env::var_os(ROUNDS_VARIABLE);
    let value = value.as_ref().map(|value| value.to_string_lossy());
    parsed(value.as_deref()).unwrap_or_else(|why| panic!("{why}"))
}

fn parsed(value: Option<&str>) -> Result<u32, String> {
    let Some(value) = value else { return Ok(1) };
    match value.parse() {
        Ok(rounds) if (1..=ROUNDS_MAX).contains(&rounds) => Ok(rounds),
        _ => Err(format!(
            "{ROUNDS_VARIABLE} is {value:?}: give the number of rounds, from 1 (the short form) to {ROUNDS_MAX}"
        )),
    }
}

/// Whether more than one round was asked for.
#[must_use]
pub fn is_long() -> bool {
    rounds() > 1
}

/// Picks the value for the short or the long form.
#[must_use]
pub fn either<T>(short: T, long: T) -> T {
    if is_long() { long } else { short }
}

/// Calls `survival` once per round, for tests that start a new cluster in each round.
pub fn each_round(mut survival: impl FnMut()) {
    for round in 1..=rounds() {
        print_round(round);
        survival();
    }
}

/// Prints the number of the round, in the long form only.
pub(crate) fn print_round(round: u32) {
    if is_long() {
        eprintln!("round {round} of {}", rounds());
    }
}

/// Sleeps until `length` has passed since `since`.
pub fn lasts(since: Instant, length: Duration) {
    std::thread::sleep(length.saturating_sub(since.elapsed()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_round_counts_parse_and_invalid_ones_give_a_helpful_error() {
        assert_eq!((parsed(None), parsed(Some("1")), parsed(Some("25"))), (Ok(1), Ok(1), Ok(25)));
        for bad in ["0", "-1", "many", "", "1001", "2.5"] {
            let why = parsed(Some(bad)).unwrap_err();
            assert!(why.contains(ROUNDS_VARIABLE) && why.contains(bad) && why.contains("from 1"), "{why}");
        }
    }
}
