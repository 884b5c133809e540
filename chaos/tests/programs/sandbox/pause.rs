//! Tests that a pause reaches into sandboxes and containers.

use super::{Farm, words};
use crate::pause::{TICKS, assert_pauses};

#[test]
fn a_sandbox_and_a_container_are_paused_and_can_be_killed() {
    let Some(farm) = Farm::start(1) else { return };
    for (level, name) in farm.levels().iter().zip(["sandboxed", "contained"]) {
        let id = farm.running("web", &words(&format!("--name {name} --from . {level}")), &TICKS);
        assert_pauses(&farm, &id);
        farm.cli(&["exec", name, "--", "true"]).refused(5, &["is paused"]);
        farm.rest(name);
        farm.await_gone(TICKS[2]);
    }
}
