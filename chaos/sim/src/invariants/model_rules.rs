//! Runs the invariant checks that the model crate itself defines for each step and for the whole state (rules
//! P3, P8, P9, P13, P22, P24, I9 in docs/internals/protocol.md).

use stratavore_model::Command;
use stratavore_model::state::invariant;

use super::super::world::World;
use super::{Found, Step};

pub(super) fn check(world: &World, step: &Step<'_>, full_check: bool, found: &mut Found) {
    if !matches!(step.entry.command, Command::InitCluster(_)) {
        for violation in invariant::check_step(step.before, &world.log.mirror, &step.outcome.events) {
            found.push(("step", violation.0));
        }
    }
    if full_check {
        check_whole(world, found);
    }
}

pub(super) fn check_whole(world: &World, found: &mut Found) {
    for violation in invariant::check(&world.log.mirror) {
        found.push(("state", violation.0));
    }
}
