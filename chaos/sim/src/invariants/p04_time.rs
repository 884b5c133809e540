//! P4: the cluster's time is the leader's stamp, whichever node forwarded the entry's content; and where three or more nodes know each
//! other's clocks, one wrong clock does not move it forward.

use stratavore_model::Entry;

use super::super::world::World;
use super::{Found, Step};

/// How far ahead a stamp may lie: what a clock may be off without being noticed, and by how much clocks can have drifted apart
/// since they were heard.
pub(crate) const STAMP_AHEAD_MS: u64 = 30_000;

/// A time that moves by more was wrong before, or is now.
const JUMP_MS: u64 = 3_600_000;

/// Whether the step moves the time so far that earlier ids may be meaningless afterwards.
pub(super) fn has_jumped(world: &World, step: &Step<'_>) -> bool {
    let (before, after) = (step.before.now(), world.log.mirror.now());
    // Before version 6 a refused entry takes its time back.
    after < before || after.max(step.entry.at) > before.plus(JUMP_MS)
}

pub(super) fn check(world: &World, step: &Step<'_>, found: &mut Found) {
    let (after, stamped) = (world.log.mirror.now(), step.before.now().max(step.entry.at));
    if after > stamped {
        let name = step.entry.command.name();
        found.push(("P4", format!("{name}, stamped {}, moves the time to {after}", step.entry.at)));
    }
}

/// A leader writes an entry that was submitted to it.
pub(super) fn check_written(world: &World, leader: usize, entry: &Entry, found: &mut Found) {
    let ahead = entry.at.0.saturating_sub(world.wall(0));
    // Of three clocks two have to be right, and as many have to be known at least.
    let doubtful = world.voters().filter(|voter| world.is_doubtful(*voter)).count();
    if entry.term.is_none() && ahead > STAMP_AHEAD_MS && doubtful <= 1 && world.knows_clocks(leader) {
        let name = entry.command.name();
        let what = format!("node {} stamps {name} {ahead} ms ahead, and knows better", leader + 1);
        found.push(("P4", what));
    }
}
