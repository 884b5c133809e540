//! Checks that an acknowledged launch never vanishes (rule I2 in docs/internals/protocol.md).

use stratavore_model::{Command, DAY_MS, RunnerRecord, State};

use super::super::world::World;
use super::{Found, Pair, Step};

/// How long an ended runner stays in the state, measured on the retention clock, which limits the effect of a wrong system clock.
const LISTED_MS: u64 = 7 * DAY_MS;

pub(super) fn check(world: &World, step: &Step<'_>, pair: &Pair<'_>, found: &mut Found) {
    let Some(before) = pair.before.filter(|_| pair.after.is_none()) else { return };
    let trims = matches!(step.entry.command, Command::Trim(_));
    if !(trims && is_old(before, &world.log.mirror)) {
        found.push(("I2", format!("runner {} is gone after {}", pair.id, step.entry.command.name())));
    }
}

fn is_old(runner: &RunnerRecord, after: &State) -> bool {
    let ended = runner.ended_at.filter(|_| !runner.is_live());
    ended.is_some_and(|ended| ended < after.clock().retention_now.minus(LISTED_MS))
}

/// Checks at the end that the state has every runner whose launch was acknowledged.
pub(super) fn check_promised(world: &World, found: &mut Found) {
    let lost = world.clients.promised.iter().find(|id| world.log.mirror.runner(**id).is_none());
    if let Some(lost) = lost {
        found.push(("I2", format!("the launch of {lost} was acknowledged, and nobody knows it")));
    }
}
