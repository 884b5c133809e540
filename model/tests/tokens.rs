//! Tests the limit on the number of join tokens.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lab;

use lab::Lab;
use stratavore_model::{Code, Command, Role};

/// The most hosts that a cluster supports; all of them may be about to join.
const FARM: usize = 20_000;

#[test]
fn the_largest_farm_can_join_in_one_go_and_once_more() {
    let mut lab = Lab::new();
    lab.checked = false;
    for _ in 0..2 * FARM {
        lab.token(Role::Host);
    }
    let one_more = Command::CreateToken(lab.token_command(Role::Host));
    assert_eq!(lab.user(one_more).unwrap_err().code, Code::TooMany);
}
