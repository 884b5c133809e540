//! Checks that a runner is placed only on a host that has capacity for it, is reachable, and is not cordoned
//! (see rule I4 in docs/internals/protocol.md).

use stratavore_model::state::invariant;
use stratavore_model::{Command, HostState, RunnerState};

use super::super::world::World;
use super::{Found, Pair, Step};

pub(super) fn check(world: &World, step: &Step<'_>, pair: &Pair<'_>, found: &mut Found) {
    let Some(after) = pair.after.filter(|after| after.state == RunnerState::Starting) else { return };
    let placed_here = matches!(step.entry.command, Command::Assign(_))
        && after.epoch.is_some_and(|epoch| epoch.index == step.index);
    let Some(host) = after.host.filter(|_| placed_here) else { return };
    let refuses = step.before.host(host).is_none_or(|host| host.cordoned || host.state != HostState::Ready);
    if refuses {
        found.push(("I4", format!("{} was placed on a host that takes nothing", pair.id)));
    }
    for violation in invariant::check_host_capacity(&world.log.mirror, host) {
        found.push(("I4", violation.0));
    }
}
