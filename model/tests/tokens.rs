//! Tests the limit on the number of join tokens.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lab;

use lab::Lab;
use stratavore_model::{Code, Command, Role};

/// The most hosts that a cluster supports; all of them may be about to join.
const FARM: usize = 20_000;

#[test]
fn the_token_limit_lets_every_host_of_the_largest_cluster_join_twice() {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    for _ in 0..2 * FARM {
        lab.create_token(Role::Host);
    }
    let one_more = Command::CreateToken(lab.token_command(Role::Host));
    assert_eq!(lab.apply_as_admin(one_more).unwrap_err().code, Code::TooMany);
}
