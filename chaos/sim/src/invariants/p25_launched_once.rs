//! Checks that one request launches once, however often and on whichever node it is retried, and always
//! gets the same answer (rule P25 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use stratavore_model::{Command, RunnerId};
use uuid::Uuid;

use super::super::world::World;
use super::{Found, Pair, Step};

/// Whether the step launches the runner. A runner that reappears because its host reports it after a recovery
/// does not count.
pub(super) fn launches(step: &Step<'_>, runner: RunnerId) -> bool {
    matches!(step.entry.command, Command::Launch(_)) && step.before.runner(runner).is_none()
}

pub(super) fn check(world: &World, step: &Step<'_>, pair: &Pair<'_>, found: &mut Found) {
    let Some(request) = world.clients.asked.get(&pair.id).filter(|_| launches(step, pair.id)) else { return };
    if let Some(first) = world.checks.launched.get(request).filter(|first| **first != step.index) {
        let what = format!("request {request} launches at index {first} and, with {}, again", pair.id);
        found.push(("P25", what));
    }
}

pub(super) fn check_answer(
    answered: &mut BTreeMap<Uuid, Vec<RunnerId>>,
    request: Uuid,
    runners: &[RunnerId],
    found: &mut Found,
) {
    let first = answered.entry(request).or_insert_with(|| runners.to_vec());
    if first != runners {
        found.push(("P25", format!("request {request} was answered with {first:?} and with {runners:?}")));
    }
}
