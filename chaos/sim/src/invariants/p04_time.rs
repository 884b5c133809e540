//! Checks the cluster's time (rule P4 in docs/internals/protocol.md). Only the leader's timestamp on an entry moves it,
//! whichever node forwarded the entry's content; and where three or more nodes know each other's clocks, one
//! wrong clock does not move it forward.

use stratavore_model::Entry;

use super::super::world::World;
use super::{Found, Step};

/// How far ahead a timestamp may be: the clock error that nodes tolerate, plus the drift since they last
/// compared clocks.
pub(crate) const STAMP_AHEAD_MS: u64 = 30_000;

/// The time moves by more than this only if it was wrong before or is wrong now.
const JUMP_MS: u64 = 3_600_000;

/// Whether the step moves the time so far that earlier request ids, which contain a time, may become invalid.
pub(super) fn has_jumped(world: &World, step: &Step<'_>) -> bool {
    let (before, after) = (step.before.now(), world.log.mirror.now());
    after < before || after > before.plus(JUMP_MS)
}

pub(super) fn check(world: &World, step: &Step<'_>, found: &mut Found) {
    let (after, stamped) = (world.log.mirror.now(), step.before.now().max(step.entry.at));
    if after > stamped {
        let name = step.entry.command.name();
        found.push(("P4", format!("{name}, stamped {}, moves the time to {after}", step.entry.at)));
    }
}

/// Checks the timestamp of an entry that the leader appends for somebody else.
pub(super) fn check_written(world: &World, leader: usize, entry: &Entry, found: &mut Found) {
    let ahead = entry.at.0.saturating_sub(world.wall(0));
    // The leader can detect a wrong clock only if it knows enough clocks and at most one of them is wrong.
    let suspect_clocks = world.voters().filter(|voter| world.has_suspect_clock(*voter)).count();
    if entry.term.is_none() && ahead > STAMP_AHEAD_MS && suspect_clocks <= 1 && world.knows_clocks(leader) {
        let name = entry.command.name();
        let what = format!("node {} stamps {name} {ahead} ms ahead, and knows better", leader + 1);
        found.push(("P4", what));
    }
}
