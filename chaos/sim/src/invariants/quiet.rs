//! Checks that nothing periodic enters the log and no loop reacts to its own entries: simulated
//! machines cause at most about ten entries a second, so many more indicate a feedback loop.

use stratavore_model::{Actor, Command};

use super::super::clock::{Ns, SECOND};
use super::Step;

const SPAN: Ns = 10 * SECOND;
const ENTRIES_MAX: u32 = 400;

pub(super) fn check(span: &mut (Ns, u32), now: Ns, step: &Step<'_>) -> Option<String> {
    if now >= span.0 + SPAN {
        *span = (now, 0);
    }
    // What people and joining machines ask for during an outage is all committed at its end.
    span.1 += u32::from(
        !matches!(step.entry.actor, Actor::User(_)) && !matches!(step.entry.command, Command::RedeemToken(_)),
    );
    let name = step.entry.command.name();
    // Thousands of runners that start or end at once are reported in a few entries each.
    let limit = ENTRIES_MAX.max(u32::try_from(2 * step.before.live_runner_count()).unwrap_or(u32::MAX));
    (span.1 > limit).then(|| format!("{limit} entries within 10 s, the last one {name}"))
}
