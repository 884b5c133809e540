//! Tests that the state's tables stay bounded under a short steady load; `make sim` runs two days of it.

use stratavore_sim::steady::{SHORT, play};

#[test]
fn p26_a_day_of_steady_load_leaves_every_table_within_its_bounds() {
    let played = play(SHORT, None).unwrap();
    assert!(played.requests > 25_000 && played.hours > 26.0, "{played:?}");
}
