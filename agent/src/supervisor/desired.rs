//! Applies the cluster's desired state to the runners on this host. This code is part of the *supervisor*, which starts and
//! stops runners inside the host agent.
//!
//! A *desired set* is a list, sent by a cluster node, of the runners on this host. Each item is an *order*: `Run`, `Stop`, or
//! `Gone` (the cluster no longer has the runner on this host). A *full* set lists all runners of the host, and any other set
//! lists only changes.
//!
//! Each set carries the *index* of the state that it was built from. An index is a pair: the cluster's incarnation and a
//! position in the Raft log. An epoch is identified by the index at which the cluster assigned the runner to a host.
//!
//! Before it starts a runner, the agent records a *start intent*: it creates the runner's directory, and syncs the set's index
//! to disk. Then it spawns the shim. A start also needs a lease. An epoch is *settled* once it has ended and the cluster has
//! acknowledged the end.
//!
//! `Core` is the supervisor's state. The functions here do no I/O: they change the core and append the work to be done to `out`.
//! `core.runners` has an entry for each epoch on this host that is not settled. `core.seen` is the highest index of any set so
//! far, and `core.dirty` holds the runners whose status must be reported to the cluster again.

use std::collections::{BTreeSet, VecDeque};

use stratavore_proto::v1;
use tracing::{info, warn};

use super::deadline::{DisconnectPolicy, start_deadline};
use super::effect::Effect;
use super::entry::{DesiredState, Phase, REASON_NOT_WANTED, RunnerEntry};
use super::halt::{self, stop_if_requested};
use super::{Core, Effects, STARTS_MAX};
use crate::epoch::{RunnerKey, StatePosition};

/// Reason shown while a start waits for disk space.
pub(super) const REASON_DISK_FULL: &str = "disk_full";

/// Handles one frame of a desired set. A set can span several frames, of which all but the last have `more` set. `core.seen`
/// advances only with the last frame.
pub(super) fn on_desired(core: &mut Core, desired: v1::Desired, out: &mut Effects) {
    let Some(index) = desired.index.as_ref().map(StatePosition::from) else {
        warn!("a desired set without index is ignored");
        return;
    };
    if index.incarnation < core.seen.incarnation {
        warn!(%index, seen = %core.seen, "a desired set from an older incarnation is refused");
        return;
    }
    // A *halt* is in progress: the agent has been told to stop all runners and exit, so orders no longer matter.
    if core.halt.is_some() {
        return;
    }
    let is_stale = index < core.seen;
    let mut set = core.partial_desired_list.take().unwrap_or_default();
    for mut order in desired.runners {
        // `ran` says that the cluster has seen this epoch running here. A set is *stale* if a newer one was already applied. In a
        // stale set, this flag is ignored, and so are orders to start runners.
        order.ran &= !is_stale;
        match RunnerKey::from_wire(&order.runner, order.epoch.as_ref()) {
            Ok(key) => {
                set.listed.insert(key.clone());
                // A new incarnation cancels all starts that an earlier one had ordered. Its other orders hold: nothing else ends
                // a runner whose start never arrived here.
                let is_cancelled =
                    key.epoch().incarnation < index.incarnation && order.want() == v1::Want::Run;
                let is_current = !is_stale && key.epoch() <= index && !is_cancelled;
                let paused = order.paused;
                on_order(core, key.clone(), order, desired.full, is_current, &mut set.intents, out);
                // Unlike a stop, a pause can be withdrawn, so an old order must not count.
                if !is_stale {
                    super::pause::on_order(core, &key, paused, out);
                }
                if is_cancelled {
                    fail_if_unstarted(core, key, out);
                }
            }
            Err(error) => warn!(%error, "an order has an invalid runner id or epoch and is ignored"),
        }
    }
    if desired.more {
        core.partial_desired_list = Some(set);
        return;
    }
    if desired.full && !is_stale {
        stop_unlisted(core, &set.listed, index, out);
    }
    let has_index_advanced = index > core.seen;
    core.seen = core.seen.max(index);
    if has_index_advanced || !set.intents.is_empty() {
        // A restarted agent refuses to start an unknown epoch at or below the persisted index, because that epoch might have run
        // already. A *postponed* start (one that must be retried, for example because the disk is full) might have no record yet.
        // So the persisted index is `core.seen`, lowered if necessary to stay below the epoch of every postponed start.
        out.push(Effect::RecordIntents { keys: set.intents, seen: core.seen_position_to_persist() });
    }
}

/// The frames of a desired set that have arrived so far.
#[derive(Debug, Default)]
pub(super) struct PartialSet {
    /// The epochs that these frames list.
    listed: BTreeSet<RunnerKey>,
    /// The runners to start. Their start intents are recorded when the last frame arrives, because the set's index must not be
    /// synced to disk before the set is complete.
    intents: Vec<RunnerKey>,
}

/// Discards a partly received set after the connection broke. The starts that it ordered are postponed until [`retry_postponed`]
/// runs.
pub(super) fn discard_partial_set(core: &mut Core) {
    for key in core.partial_desired_list.take().unwrap_or_default().intents {
        if let Some(entry) = core.runners.get_mut(&key).filter(|entry| entry.phase == Phase::RecordingIntent)
        {
            entry.phase = Phase::Postponed;
        }
    }
}

/// Handles one order. A runner that is to start is added to `intents`.
fn on_order(
    core: &mut Core,
    key: RunnerKey,
    order: v1::DesiredRunner,
    is_full_set: bool,
    is_current: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    let want = match order.want() {
        v1::Want::Run => DesiredState::Run,
        v1::Want::Stop if order.is_drained => {
            DesiredState::Stop { force: order.force, reason: super::DRAINED.into() }
        }
        v1::Want::Stop => {
            let reason =
                if order.stop_reason.is_empty() { "stopped".into() } else { order.stop_reason.clone() };
            DesiredState::Stop { force: order.force, reason }
        }
        v1::Want::Gone => DesiredState::Gone,
        v1::Want::Unspecified => {
            warn!(runner = %key, want = order.want, "an order that this version does not know is ignored");
            return;
        }
    };
    // If the epoch has run but this host has only its start intent, then the rest of its record was lost, as after restoring the
    // host from a backup.
    if order.ran && is_unexecuted_intent(core, &key) {
        core.runners.remove(&key);
        core.dirty.remove(&key);
        on_missing_directory(core, key, out);
    } else if core.runners.contains_key(&key) {
        on_order_for_known_epoch(core, &key, want, order.start, is_current, intents, out);
    } else if core.settled.contains(&key) {
        // The cluster has already acknowledged that this epoch has ended. A full set that still lists it comes from a restored
        // or lagging node, so the exit must be read from disk and reported again.
        if is_full_set {
            out.push(Effect::RereadExit { key });
        }
    } else if order.ran {
        on_missing_directory(core, key, out);
    } else {
        on_order_for_unknown_epoch(core, key, want, order.start, is_current, intents, out);
    }
}

/// Ends the epoch as failed if it has not started yet. This is for starts that an earlier incarnation ordered. Such a start will
/// never get a lease. Reporting the failure lets the cluster assign the runner to a host again (rule P30 in docs/internals/protocol.md).
fn fail_if_unstarted(core: &mut Core, key: RunnerKey, out: &mut Effects) {
    let is_waiting = |entry: &&mut RunnerEntry| {
        matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded)
    };
    if let Some(entry) = core.runners.get_mut(&key).filter(is_waiting) {
        entry.phase = Phase::EndingUnstarted;
        // The runner had not started yet when a restore or a forced recovery raised the cluster's incarnation.
        let reason = "lease_expired: the cluster was recovered before it could start".to_owned();
        out.push(Effect::EndUnstarted { key, state: v1::RunnerState::Failed, reason });
    }
}

/// Whether this host has only a start intent for `key`: the agent found the intent on disk at startup, and has never executed it.
/// The entry of such an epoch has no `start_request`, the part of an order that says what to run.
fn is_unexecuted_intent(core: &Core, key: &RunnerKey) -> bool {
    core.runners
        .get(key)
        .is_some_and(|entry| entry.phase == Phase::IntentRecorded && entry.start_request.is_none())
}

/// Handles an order for an epoch that is in `core.runners`.
fn on_order_for_known_epoch(
    core: &mut Core,
    key: &RunnerKey,
    want: DesiredState,
    start: Option<v1::RunnerStart>,
    is_current: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    // An order to run or stop the epoch shows that the cluster knows it, so it is not orphaned.
    if want != DesiredState::Gone {
        entry.orphaned = false;
    }
    // The desired state only moves forward: from `Run` to `Stop` to `Gone`.
    entry.desired_state.escalate(want);
    if entry.desired_state == DesiredState::Run {
        let Some(start) = start else { return };
        // The policy says how long the runner keeps running when this host loses contact with the cluster.
        entry.deadline_state.policy.get_or_insert_with(|| DisconnectPolicy::from_start_request(&start));
        let is_waiting =
            matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded);
        // After a restart, the agent might not know whether it had spawned the shim. The order is kept in case the shim still
        // has to be spawned, since the node will not send the order again.
        let is_spawn_uncertain = entry.phase == Phase::Starting && entry.start_request.is_none();
        if !is_current || !(is_waiting || is_spawn_uncertain) {
            return;
        }
        // An intent that was found on disk after a restart has been waiting for this order. The intent is recorded again, since
        // the agent might have stopped before it synced the index.
        if is_waiting && entry.start_request.is_none() && entry.phase != Phase::RecordingIntent {
            entry.phase = Phase::RecordingIntent;
            intents.push(key.clone());
        }
        // A start request becomes invalid when the cluster fences this host. When the host returns, the cluster repeats the
        // order with a new request (rule P10). So the new request replaces any earlier one.
        entry.start_request = Some(Box::new(start));
        return;
    }
    stop_if_requested(core, key, out);
}

/// Marks an epoch as settled: the agent stops reporting it, and tells its shim to exit. The runner's output is kept.
pub(super) fn settle(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    core.runners.remove(key);
    core.dirty.remove(key);
    core.settled.insert(key.clone());
    out.push(Effect::DismissShim { key: key.clone() });
}

/// Handles an epoch that the cluster has seen running here, but of which this host has no record, as after restoring the host
/// from a backup. The epoch is never started again (rule P2). On `RereadExit`, the agent makes sure that none of the epoch's
/// processes is running, and then reports that the epoch has ended.
fn on_missing_directory(core: &mut Core, key: RunnerKey, out: &mut Effects) {
    warn!(runner = %key, "the runner ran on this host, but its directory is gone");
    core.settled.insert(key.clone());
    out.push(Effect::RereadExit { key });
}

/// Handles an order for an epoch of which this host has no record.
fn on_order_for_unknown_epoch(
    core: &mut Core,
    key: RunnerKey,
    want: DesiredState,
    start: Option<v1::RunnerStart>,
    is_current: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    if !is_current || key.epoch() <= core.forgotten_up_to {
        // Either the order is outdated, or the epoch is at or below `forgotten_up_to`. An epoch that old might have run here and
        // had its directory removed since. Starting the epoch could run it a second time.
        warn!(runner = %key, seen = %core.seen, "an order is ignored: it is outdated, or its epoch might have run already");
        return;
    }
    match (want, start) {
        (DesiredState::Run, Some(start)) => {
            let phase = if core.disk_full { Phase::Postponed } else { Phase::RecordingIntent };
            let mut entry = RunnerEntry::new(&key, phase, Some(Box::new(start)));
            if phase == Phase::Postponed {
                entry.report.reason = REASON_DISK_FULL.into();
                core.dirty.insert(key.clone());
            } else {
                intents.push(key.clone());
            }
            core.runners.insert(key, entry);
        }
        (DesiredState::Run, None) => {
            warn!(runner = %key, "a start order that does not say what to run is ignored")
        }
        (want, _) => {
            // The cluster has stopped the epoch before the start order reached this host. An entry is created so that
            // `stop_if_requested` can end the epoch. The end is recorded on disk, so no later set can start the epoch.
            let mut entry = RunnerEntry::new(&key, Phase::Postponed, None);
            entry.desired_state = want;
            core.runners.insert(key.clone(), entry);
            stop_if_requested(core, &key, out);
        }
    }
}

/// Stops the epochs that a full set does not list. Epochs newer than the set's `index` are left alone, because the sender
/// cannot know them. A cluster that was restored from a backup might not know the epochs of an earlier incarnation either. Those
/// epochs are marked as *orphaned* and keep running (rule P14).
fn stop_unlisted(core: &mut Core, listed: &BTreeSet<RunnerKey>, index: StatePosition, out: &mut Effects) {
    let unlisted: Vec<RunnerKey> =
        core.runners.keys().filter(|key| !listed.contains(key) && key.epoch() <= index).cloned().collect();
    for key in unlisted {
        let Some(entry) = core.runners.get_mut(&key) else { continue };
        // An ended epoch is reported until the cluster acknowledges it, even if the set does not list it.
        if matches!(entry.phase, Phase::Ended | Phase::EndingUnstarted) {
            continue;
        }
        if key.epoch().incarnation < index.incarnation {
            mark_orphaned(&key, entry);
            continue;
        }
        info!(runner = %key, %index, reason = REASON_NOT_WANTED, "the cluster no longer wants this epoch here");
        entry.desired_state.escalate(DesiredState::Gone);
        if matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded) {
            core.runners.remove(&key);
            core.dirty.remove(&key);
            out.push(Effect::DiscardIntent { key });
        } else {
            stop_if_requested(core, &key, out);
        }
    }
    halt::exit_if_halt_is_done(core, out);
}

fn mark_orphaned(key: &RunnerKey, entry: &mut RunnerEntry) {
    if !entry.orphaned {
        warn!(runner = %key, "the cluster does not know this runner; it is marked as orphaned and keeps running");
    }
    entry.orphaned = true;
}

/// Retries every postponed start.
pub(super) fn retry_postponed(core: &mut Core, out: &mut Effects) {
    let mut keys = Vec::new();
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Postponed && entry.start_request.is_some() {
            entry.phase = Phase::RecordingIntent;
            entry.report.reason.clear();
            keys.push(key.clone());
        }
    }
    if !keys.is_empty() {
        out.push(Effect::RecordIntents { keys, seen: core.seen_position_to_persist() });
    }
}

/// Starts waiting runners, at most [`STARTS_MAX`] at a time. A runner keeps waiting while the host's lease leaves too little
/// time to start it (rule P10).
pub(super) fn start_waiting_runners(core: &mut Core, out: &mut Effects) {
    // A *grant* is the message with which the cluster gives or renews the lease.
    if core.lease.newest_grant.is_none() {
        return;
    }
    let mut still_waiting = VecDeque::new();
    while core.starting_count < STARTS_MAX {
        let Some(key) = core.start_queue.pop_front() else { break };
        let is_waiting = |entry: &&RunnerEntry| {
            entry.phase == Phase::IntentRecorded && entry.desired_state == DesiredState::Run
        };
        let Some(entry) = core.runners.get(&key).filter(is_waiting) else { continue };
        let Some(start) = entry.start_request.clone() else { continue };
        // The shim kills the runner at this deadline, unless a later grant extends it.
        let Some(deadline) = start_deadline(core, &start) else {
            still_waiting.push_back(key);
            continue;
        };
        core.starting_count += 1;
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.phase = Phase::Starting;
            entry.deadline_state.record_start(deadline);
        }
        out.push(Effect::Spawn { key, start, deadline });
    }
    still_waiting.append(&mut core.start_queue);
    core.start_queue = still_waiting;
}

#[cfg(test)]
mod tests {
    use super::super::effect::RunnerEvent;
    use super::super::world::{identity, runner_key};
    use super::super::{Inventory, on_runner};
    use super::*;
    use crate::epoch::Epoch;

    #[test]
    fn p02_a_runner_that_ran_before_the_data_directory_was_restored_is_not_started_again() {
        let unexecuted = runner_key(1, Epoch::new(1, 3));
        // The inventory is what the agent finds on disk when it starts.
        let inventory = Inventory { not_started: vec![unexecuted.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let order = |index, ran| v1::DesiredRunner {
            runner: runner_key(1, Epoch::new(1, index)).runner_id().into(),
            epoch: Some(Epoch::new(1, index).into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ran,
            ..Default::default()
        };
        let runners = vec![order(3, true), order(4, true), order(5, false)];
        let index = Some(Epoch::new(1, 6).into());
        on_desired(&mut core, v1::Desired { index, runners, full: true, ..Default::default() }, &mut out);
        let (ran_before, new) = (runner_key(1, Epoch::new(1, 4)), runner_key(1, Epoch::new(1, 5)));
        assert!(out.contains(&Effect::RereadExit { key: ran_before.clone() }), "{out:?}");
        assert!(
            out.contains(&Effect::RereadExit { key: unexecuted }),
            "a runner of which the backup has only the start intent must not start again either: {out:?}"
        );
        let records_intent =
            |effect: &Effect| matches!(effect, Effect::RecordIntents { keys, .. } if *keys == [new.clone()]);
        assert!(out.iter().any(records_intent), "{out:?}");
        // `rev` numbers the reports about an epoch. The agent uses 1000 for an exit that no shim has reported.
        let exit_report =
            v1::Observation { rev: 1000, ..super::super::blank_report(&ran_before, v1::RunnerState::Failed) };
        on_runner(&mut core, &ran_before, RunnerEvent::ExitReread(exit_report), &mut out);
        assert_eq!(core.report(&ran_before).map(v1::Observation::state), Some(v1::RunnerState::Failed));
    }

    #[test]
    fn p30_an_unexecuted_start_from_before_a_recovery_fails() {
        let requested = runner_key(1, Epoch::new(1, 3));
        let inventory = Inventory { not_started: vec![requested.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let runners = vec![v1::DesiredRunner {
            runner: requested.runner_id().into(),
            epoch: Some(requested.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ..Default::default()
        }];
        let index = Some(Epoch::new(2, 2).into());
        on_desired(&mut core, v1::Desired { index, runners, full: true, ..Default::default() }, &mut out);
        assert!(matches!(&out[0], Effect::EndUnstarted { key, .. } if *key == requested), "{out:?}");
    }

    #[test]
    fn p30_a_stop_from_before_a_recovery_ends_a_runner_whose_start_never_arrived() {
        let key = runner_key(1, Epoch::new(1, 3));
        for (want, seen, is_ended) in [
            (v1::Want::Stop, Epoch::new(1, 2), true),
            // It might have run here.
            (v1::Want::Stop, Epoch::new(1, 3), false),
            (v1::Want::Run, Epoch::new(1, 2), false),
            (v1::Want::Gone, Epoch::new(1, 2), true),
        ] {
            let inventory = Inventory { seen, ..Inventory::default() };
            let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
            let runners = vec![v1::DesiredRunner {
                runner: key.runner_id().into(),
                epoch: Some(key.epoch().into()),
                want: want.into(),
                start: Some(v1::RunnerStart::default()),
                ..Default::default()
            }];
            let index = Some(Epoch::new(2, 2).into());
            on_desired(&mut core, v1::Desired { index, runners, full: true, ..Default::default() }, &mut out);
            let ends = |effect: &Effect| matches!(effect, Effect::EndUnstarted { .. });
            assert_eq!(out.iter().any(ends), is_ended, "{want:?} after {seen}: {out:?}");
            assert_eq!(core.runners.contains_key(&key), is_ended, "{want:?} after {seen}");
        }
    }

    #[test]
    fn p10_a_start_interrupted_by_an_agent_crash_is_retried_if_no_shim_was_spawned() {
        let epoch = Epoch::new(1, 5);
        let key = runner_key(1, epoch);
        // `undetermined` lists the epochs for which the restarted agent does not know whether a shim was spawned.
        let inventory = Inventory { seen: epoch, undetermined: vec![key.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let order = v1::DesiredRunner {
            runner: key.runner_id().into(),
            epoch: Some(key.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ..Default::default()
        };
        let index = Some(Epoch::new(1, 6).into());
        let desired = v1::Desired { index, runners: vec![order], full: true, ..Default::default() };
        on_desired(&mut core, desired, &mut out);
        // The agent then finds no trace of a shim, which postpones the start.
        on_runner(&mut core, &key, RunnerEvent::ShimStartFailed { cause: "no trace".into() }, &mut out);
        out.clear();
        retry_postponed(&mut core, &mut out);
        assert!(matches!(&out[..], [Effect::RecordIntents { keys, .. }] if *keys == [key]), "{out:?}");
    }
}
