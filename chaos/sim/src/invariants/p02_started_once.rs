//! Checks that each epoch of a runner is executed at most once, on any machine (rule P2 in docs/internals/protocol.md).

use stratavore_agent::epoch::RunnerKey;

use super::Found;

pub(super) fn check(times: u32, key: &RunnerKey, found: &mut Found) {
    if times > 1 {
        found.push(("P2", format!("the command of {key} is executed for the {times}. time")));
    }
}
