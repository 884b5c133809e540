//! Checks that no runner runs twice (rules I1, P7, P8 in docs/internals/protocol.md). Once the cluster considers an epoch
//! settled, none of its processes may be running; and two epochs of one runner never run concurrently.

use stratavore_agent::epoch::RunnerKey;
use stratavore_model::{
    Epoch, HostState, LeaseBound, OnDisconnect, PastStart, RunnerRecord, RunnerState, State, VERSION_6,
    VERSION_7,
};

use super::super::clock::MS;
use super::super::shim::Shim;
use super::super::taken::named;
use super::super::world::World;
use super::{Found, Pair};

/// Whether an operator removed the runner's host without proof that the runner is dead. It may then still run
/// until its agent learns of the removal (rule P18), so the check exempts it.
pub(super) fn is_given_up(state: &State, before: Option<&RunnerRecord>, after: &RunnerRecord) -> bool {
    let unsettled = before.filter(|before| !before.is_live() && !before.settled);
    let host = unsettled.and_then(|before| state.host(before.host?));
    let last =
        after.earlier.last().filter(|last| before.is_some_and(|before| before.epoch == Some(last.epoch)));
    after.reason == "lost_with_host"
        || last.is_some_and(is_start_given_up)
        || host.is_some_and(|host| host.state == HostState::Removed)
}

/// Whether an earlier start of a runner was given up together with its host.
pub(super) fn is_start_given_up(start: &PastStart) -> bool {
    start.exit.reason == "lost_with_host"
}

/// The epoch that this step replaces because a new boot starts the runner at once. If that boot is a copy, the original can start
/// the old epoch too. That is a known limit before cluster version 7, and on a host that sets no deadlines (rule P8).
pub(super) fn start_left_to_original(
    state: &State,
    before: &RunnerRecord,
    after: &RunnerRecord,
) -> Option<Epoch> {
    let is_replaced =
        [before.state, after.state] == [RunnerState::Starting; 2] && before.epoch != after.epoch;
    let host = state.host(after.host?)?;
    let has_deadlines = host.lease.bound == LeaseBound::Bounded && host.kill_mechanism.is_strong();
    before.epoch.filter(|_| is_replaced && !(has_deadlines && state.is_version_at_least(VERSION_7)))
}

/// The epoch that this step replaces because a delayed hello passes for a reboot, so that the running boot can start both epochs.
/// That is a known limit before cluster version 7 (finding 61 in FINDINGS.md).
pub(super) fn start_replaced_by_delayed_hello(
    (old, new): (&State, &State),
    after: &RunnerRecord,
) -> Option<Epoch> {
    let is_delayed = new.host(after.host?)?.connection < old.host(after.host?)?.connection;
    start_left_to_original(new, old.runner(after.id)?, after)
        .filter(|_| is_delayed && !new.is_version_at_least(VERSION_7))
}

/// The epoch that this step ends by a reboot which was a copy's boot, while the original runs it without a deadline. Silence proves
/// nothing about such a runner. That is a known limit, except for a `keep` runner once the cluster has noticed the copy (rule P8).
pub(super) fn run_left_to_original(
    world: &World,
    before: &RunnerRecord,
    after: &RunnerRecord,
) -> Option<Epoch> {
    before.run_details.boot?;
    let must_wait = world.log.mirror.host(before.host?)?.cloned && before.on_disconnect == OnDisconnect::Keep;
    if must_wait || (after.epoch == before.epoch && after.occupied_host().is_some()) {
        return None;
    }
    let has_no_deadline = |(machine, key): &(usize, RunnerKey)| {
        let machine = &world.machines[*machine];
        machine.cloned && machine.shims.get(key).is_some_and(|shim| shim.timer_ns().is_none())
    };
    before.epoch.filter(|_| world.running_epochs(before.id).iter().any(has_no_deadline))
}

/// Returns the runner's previous record if this step frees the slot that its epoch occupied.
fn left_behind<'a>(pair: &Pair<'a>) -> Option<&'a RunnerRecord> {
    let before = pair.before.filter(|before| before.occupied_host().is_some())?;
    let still_occupies =
        |after: &&RunnerRecord| after.epoch == before.epoch && after.occupied_host().is_some();
    if pair.after.filter(still_occupies).is_some() { None } else { Some(before) }
}

pub(super) fn check(world: &World, pair: &Pair<'_>, found: &mut Found) {
    let Some(before) = left_behind(pair) else { return };
    // Version 5 knows a runner's boot only by its epoch; see the known limits in FINDINGS.md.
    if before.reason == "closed_while_lost" && !world.log.mirror.is_version_at_least(VERSION_6) {
        return;
    }
    let given_up = pair.after.is_some_and(|after| is_given_up(&world.log.mirror, Some(before), after));
    let Some(epoch) = before.epoch.filter(|_| !given_up) else { return };
    for (machine, key) in world.running_epochs(pair.id) {
        let same = key.epoch().incarnation == epoch.incarnation && key.epoch().index == epoch.index;
        let subject = &world.machines[machine];
        // Only a deadline proves that a runner is dead. On a cloned machine that is out of contact, a runner without
        // one (a `keep` runner, or any runner on the host of a single-host cluster) can keep running unknown to the cluster.
        let no_deadline = subject.shims.get(&key).is_some_and(|shim| shim.timer_ns().is_none());
        let exempt_clone = subject.cloned
            && (no_deadline || before.on_disconnect == OnDisconnect::Keep || is_brief(world, machine, &key));
        // A process that ignores SIGKILL is exempt: only the external resource that it uses can reject it
        // (rule P12).
        let stuck = subject.shims.get(&key).is_some_and(|shim| shim.is_stuck());
        if same && !exempt_clone && !stuck && !subject.plan.weak {
            let why = pair.after.map(|after| after.reason.clone()).unwrap_or_default();
            let what =
                format!("{key} is settled ({why}) in the state, and its processes run on {}", subject.name);
            found.push(("I1", what));
        }
    }
}

/// Whether the runner is on a cloned machine and has at most one lease left. Until the clone is detected,
/// both machines may run it for that long (rule P10).
fn is_brief(world: &World, machine: usize, key: &RunnerKey) -> bool {
    let subject = &world.machines[machine];
    let lease_ns = world.plan.lease.ttl_ms * MS;
    let timer_ns = subject.shims.get(key).and_then(Shim::timer_ns);
    subject.cloned && timer_ns.is_some_and(|timer_ns| timer_ns <= subject.boottime_ns(world.now) + lease_ns)
}

/// Checks, when a command is executed, that no other epoch of its runner is running and that this one is
/// still current.
pub(super) fn check_start(world: &World, machine: usize, key: &RunnerKey, found: &mut Found) {
    let Ok(runner) = key.runner_id().parse() else { return };
    let record = world.log.mirror.runner(runner);
    let is_left_to_original = |machine: usize, key: &RunnerKey| {
        world.machines[machine].cloned
            && named(key).is_some_and(|start| world.checks.left_to_original.contains(&start))
    };
    if is_left_to_original(machine, key) {
        return;
    }
    for (there, other) in world.running_epochs(runner) {
        if is_left_to_original(there, &other) {
            continue;
        }
        let epoch = Epoch { incarnation: other.epoch().incarnation, index: other.epoch().index };
        let given_up = world.checks.given_up.contains(&(runner, epoch));
        let stuck = world.machines[there].shims.get(&other).is_some_and(|shim| shim.is_stuck());
        let brief = there != machine && is_brief(world, there, &other);
        if (there, &other) != (machine, key) && !given_up && !stuck && !brief {
            let (here, there) = (&world.machines[machine].name, &world.machines[there].name);
            found.push(("I1", format!("{key} starts on {here} while {other} runs on {there}")));
        }
    }
    let Some(record) = record else { return };
    let is_current = record.epoch.is_some_and(|epoch| {
        epoch.incarnation == key.epoch().incarnation && epoch.index == key.epoch().index
    });
    let superseded = record
        .epoch
        .is_some_and(|epoch| (epoch.incarnation, epoch.index) > (key.epoch().incarnation, key.epoch().index));
    let same_incarnation = key.epoch().incarnation == world.log.mirror.incarnation();
    let ended =
        (is_current && record.occupied_host().is_none()) || (!is_current && (superseded || same_incarnation));
    let epoch = Epoch { incarnation: key.epoch().incarnation, index: key.epoch().index };
    if same_incarnation && ended && !world.checks.given_up.contains(&(runner, epoch)) {
        let what =
            format!("{key} starts on {} although it is over in the state", world.machines[machine].name);
        found.push(("P10", what));
    }
}
