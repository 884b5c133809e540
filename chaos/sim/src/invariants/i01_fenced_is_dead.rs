//! Checks that no runner runs twice (rules I1, P7, P8 in docs/internals/protocol.md). Once the cluster considers an epoch
//! settled, none of its processes may be running; and two epochs of one runner never run concurrently.

use stratavore_agent::epoch::RunnerKey;
use stratavore_model::{Epoch, HostState, RunnerRecord, State};

use super::super::shim::Shim;
use super::super::taken::named;
use super::super::world::World;
use super::{Exemption, Found, Pair};

/// Returns the runner's previous record and epoch if this step frees the slot that the epoch occupied.
fn left_behind<'a>(pair: &Pair<'a>) -> Option<(&'a RunnerRecord, Epoch)> {
    let before = pair.before.filter(|before| before.occupied_host().is_some())?;
    let still_occupies =
        |after: &RunnerRecord| after.epoch == before.epoch && after.occupied_host().is_some();
    (!pair.after.is_some_and(still_occupies)).then_some((before, before.epoch?))
}

/// The epoch that this step gives up without proof of its end, and the limit that allows this.
pub(super) fn unproven_end(world: &World, pair: &Pair<'_>) -> Option<(Epoch, Exemption)> {
    let (before, epoch) = left_behind(pair)?;
    let after = pair.after?;
    let state = &world.log.mirror;
    if is_removed_by_force(state, before, after) {
        return Some((epoch, Exemption::RemovedByForce));
    }
    let host = state.host(before.host?)?;
    let is_copied = world.machines.iter().any(|machine| machine.host == host.id && machine.cloned);
    if !is_copied || before.run_details.boot.is_none() || has_deadline(world, before) {
        return None;
    }
    (!host.cloned).then_some((epoch, Exemption::UnnoticedCopy))
}

fn has_deadline(world: &World, runner: &RunnerRecord) -> bool {
    let mut shims = world.machines.iter().flat_map(|machine| &machine.shims);
    shims.any(|(key, shim)| {
        named(key) == runner.epoch.map(|epoch| (runner.id, epoch)) && shim.timer_ns().is_some()
    })
}

/// Such a runner may run until its agent learns of the removal (rule P18).
fn is_removed_by_force(state: &State, before: &RunnerRecord, after: &RunnerRecord) -> bool {
    let last = after.earlier.last().filter(|last| before.epoch == Some(last.epoch));
    let host = before.host.and_then(|host| state.host(host));
    after.reason == "lost_with_host"
        || last.is_some_and(|start| start.exit.reason == "lost_with_host")
        || (!before.is_live() && host.is_some_and(|host| host.state == HostState::Removed))
}

/// The limit under which this epoch may run on this machine although it is over.
fn exemption_of(world: &World, machine: usize, key: &RunnerKey) -> Option<Exemption> {
    let machine = &world.machines[machine];
    let recorded = named(key).and_then(|start| world.checks.unproven_ends.get(&start).copied());
    let is_stuck = machine.shims.get(key).is_some_and(Shim::is_stuck);
    recorded.or_else(|| is_stuck.then_some(Exemption::Unkillable))
}

pub(super) fn check(world: &World, pair: &Pair<'_>, found: &mut Found) {
    let Some((_, epoch)) = left_behind(pair) else { return };
    for (machine, key) in world.running_epochs(pair.id) {
        if named(&key) == Some((pair.id, epoch)) {
            let why = pair.after.map(|after| after.reason.as_str()).unwrap_or_default();
            let name = &world.machines[machine].name;
            let what = format!("{key} is settled ({why}) in the state, and its processes run on {name}");
            found.push_unless(exemption_of(world, machine, &key), "I1", what);
        }
    }
}

/// Checks, when a command is executed, that no other epoch of its runner is running and that this one is still current.
pub(super) fn check_start(world: &World, machine: usize, key: &RunnerKey, found: &mut Found) {
    let Some((runner, epoch)) = named(key) else { return };
    let own_exemption = world.checks.unproven_ends.get(&(runner, epoch)).copied();
    let here = &world.machines[machine].name;
    for (there, other) in world.running_epochs(runner) {
        if (there, &other) != (machine, key) {
            let what = format!("{key} starts on {here} while {other} runs on {}", world.machines[there].name);
            found.push_unless(own_exemption.or_else(|| exemption_of(world, there, &other)), "I1", what);
        }
    }
    let is_over = |record: &RunnerRecord| record.epoch != Some(epoch) || record.occupied_host().is_none();
    if epoch.incarnation == world.log.mirror.incarnation()
        && world.log.mirror.runner(runner).is_some_and(is_over)
    {
        found.push_unless(
            own_exemption,
            "P10",
            format!("{key} starts on {here} although it is over in the state"),
        );
    }
}
