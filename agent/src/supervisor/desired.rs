//! Applies the cluster's desired state to the runners on this host.
//!
//! A *desired set* is a node's list of the runners that should run or stop on this host; each item is an *order*. A *full* set lists
//! all runners of the host, and any other set lists only changes. Each set carries the Raft index of the state that it was built from,
//! prefixed by the cluster's *incarnation*, a number that each restore raises. An *epoch* is one start of a runner, and is named by the
//! index at which the runner was placed.
//!
//! Before it starts a runner, the agent records a *start intent*: it creates the runner's directory and syncs the index to disk. Then
//! it spawns the *shim*, the process that owns the runner's terminal. An epoch is *settled* once the cluster has acknowledged its end.
//!
//! `Core` is the supervisor's state. The functions here do no I/O: they change the core and append the work to be done to `out`.
//! `core.seen` is the highest index of any set so far, and `core.dirty` has the runners whose report must be sent again.

use std::collections::{BTreeSet, VecDeque};

use stratavore_proto::v1;
use tracing::{info, warn};

use super::deadline::{DisconnectPolicy, start_deadline};
use super::effect::Effect;
use super::entry::{DesiredState, Phase, REASON_NOT_WANTED, RunnerEntry};
use super::halt::{self, execute_stop};
use super::{Core, Effects, STARTS_MAX};
use crate::epoch::{Epoch, RunnerKey};

/// Reason shown while a start waits for disk space.
pub(super) const REASON_DISK_FULL: &str = "disk_full";

/// Handles one frame of a desired set. A set may span several frames (`more`); the index in `core.seen` advances only with the last
/// one.
pub(super) fn on_desired(core: &mut Core, desired: v1::Desired, out: &mut Effects) {
    let Some(index) = desired.index.as_ref().map(Epoch::from) else {
        warn!("a desired set without index is ignored");
        return;
    };
    if index.incarnation < core.seen.incarnation {
        warn!(%index, seen = %core.seen, "a desired set from an older incarnation is refused");
        return;
    }
    if core.halt.is_some() {
        return;
    }
    let stale = index < core.seen;
    let mut set = core.partial.take().unwrap_or_default();
    for mut order in desired.runners {
        // `ran` says that the cluster has seen this epoch running here. The flag is ignored in a set that is older than one already
        // applied.
        order.ran &= !stale;
        match RunnerKey::from_wire(&order.runner, order.epoch.as_ref()) {
            Ok(key) => {
                set.listed.insert(key.clone());
                // A new incarnation cancels all starts that an earlier one had ordered.
                let cancelled = key.epoch().incarnation < index.incarnation;
                let may_start = !stale && key.epoch() <= index && !cancelled;
                on_order(core, key.clone(), order, desired.full, may_start, &mut set.intents, out);
                if cancelled {
                    end_unstarted(core, key, out);
                }
            }
            Err(error) => warn!(%error, "an order has an invalid runner id or epoch and is ignored"),
        }
    }
    if desired.more {
        core.partial = Some(set);
        return;
    }
    if desired.full && !stale {
        remove_absent(core, &set.listed, index, out);
    }
    let advanced = index > core.seen;
    core.seen = core.seen.max(index);
    if advanced || !set.intents.is_empty() {
        out.push(Effect::RecordIntents { keys: set.intents, seen: core.durable_seen() });
    }
}

/// The frames of a desired set that have arrived so far.
#[derive(Debug, Default)]
pub(super) struct PartialSet {
    /// The epochs that these frames list.
    listed: BTreeSet<RunnerKey>,
    /// The runners to start. Their directories are created with the last frame, because only then may the set's index be synced to
    /// disk.
    intents: Vec<RunnerKey>,
}

/// Discards a partly received set after the connection broke. Its starts wait for the next set.
pub(super) fn drop_partial(core: &mut Core) {
    for key in core.partial.take().unwrap_or_default().intents {
        if let Some(entry) = core.runners.get_mut(&key).filter(|entry| entry.phase == Phase::RecordingIntent)
        {
            entry.phase = Phase::Postponed;
        }
    }
}

/// Handles one order. `full` says that it is part of a full set. A runner that is to start is added to `intents`.
fn on_order(
    core: &mut Core,
    key: RunnerKey,
    order: v1::DesiredRunner,
    full: bool,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    let want = match order.want() {
        v1::Want::Run => DesiredState::Run,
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
    if order.ran && is_unexecuted_intent(core, &key) {
        core.runners.remove(&key);
        core.dirty.remove(&key);
        on_missing_directory(core, key, out);
    } else if core.runners.contains_key(&key) {
        on_known(core, &key, want, order.start, may_start, intents, out);
    } else if core.settled.contains(&key) {
        // The cluster has acknowledged this end before. A full set that still lists the epoch comes from a restored or lagging node, so
        // the end must be reported again.
        if full {
            out.push(Effect::RereadExit { key });
        }
    } else if order.ran {
        on_missing_directory(core, key, out);
    } else {
        on_unknown(core, key, want, order.start, may_start, intents, out);
    }
}

/// Fails a start that an earlier incarnation ordered, since it will never get a lease. Reporting this end lets the cluster place the
/// runner again (rule P30 in docs/protocol.md).
fn end_unstarted(core: &mut Core, key: RunnerKey, out: &mut Effects) {
    let is_waiting = |entry: &&mut RunnerEntry| {
        matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded)
    };
    if let Some(entry) = core.runners.get_mut(&key).filter(is_waiting) {
        entry.phase = Phase::EndingUnstarted;
        let reason = "lease_expired: the cluster was recovered before it could start".to_owned();
        out.push(Effect::EndUnstarted { key, state: v1::RunnerState::Failed, reason });
    }
}

/// Whether this host has nothing of `key` but a start intent that was found on disk at startup and never executed.
fn is_unexecuted_intent(core: &Core, key: &RunnerKey) -> bool {
    core.runners.get(key).is_some_and(|entry| entry.phase == Phase::IntentRecorded && entry.start.is_none())
}

/// Handles an order for an epoch that is on this host.
fn on_known(
    core: &mut Core,
    key: &RunnerKey,
    want: DesiredState,
    start: Option<v1::RunnerStart>,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    if want != DesiredState::Gone {
        entry.orphaned = false;
    }
    entry.want.escalate(want);
    if entry.want == DesiredState::Run {
        let Some(start) = start else { return };
        entry.lease.terms.get_or_insert_with(|| DisconnectPolicy::of_start(&start));
        let is_waiting =
            matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded);
        // After an agent restart it may be unknown whether the shim was spawned. The order is kept in case it was not, since the node
        // does not send it twice.
        let spawn_unknown = entry.phase == Phase::Starting && entry.start.is_none();
        if !may_start || !(is_waiting || spawn_unknown) {
            return;
        }
        // An intent that was found on disk after a restart needs this order to start. It is recorded again, since its index may not
        // have reached the disk.
        if is_waiting && entry.start.is_none() && entry.phase != Phase::RecordingIntent {
            entry.phase = Phase::RecordingIntent;
            intents.push(key.clone());
        }
        // The cluster repeats the order when it has readmitted this host; the newer order replaces the earlier one (rule P10).
        entry.start = Some(Box::new(start));
        return;
    }
    execute_stop(core, key, out);
}

/// Marks an epoch as settled: its end is no longer reported and its shim may exit. Its output is kept.
pub(super) fn settle(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    core.runners.remove(key);
    core.dirty.remove(key);
    core.settled.insert(key.clone());
    out.push(Effect::DismissShim { key: key.clone() });
}

/// Handles an epoch that the cluster has seen running here, but of which this host has no record, as after restoring the host from a
/// backup. The epoch is never started again (rule P2). The agent makes sure that none of its processes is running, and then reports its
/// end.
fn on_missing_directory(core: &mut Core, key: RunnerKey, out: &mut Effects) {
    warn!(runner = %key, "the runner ran on this host, but its directory is gone");
    core.settled.insert(key.clone());
    out.push(Effect::RereadExit { key });
}

/// Handles an order for an epoch of which this host has no record.
fn on_unknown(
    core: &mut Core,
    key: RunnerKey,
    want: DesiredState,
    start: Option<v1::RunnerStart>,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Effects,
) {
    if !may_start || key.epoch() <= core.forgotten_up_to {
        // Either the epoch ran here and its directory was removed, or the set is outdated. Starting it could run it a second time.
        warn!(runner = %key, seen = %core.seen, "a start order for an epoch that this host has already seen is ignored");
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
        (DesiredState::Run, None) => warn!(runner = %key, "an order to run without a start is ignored"),
        (want, _) => {
            // The epoch was stopped before its start reached this host. Its end is recorded on disk, so that no later set can start it.
            let mut entry = RunnerEntry::new(&key, Phase::Postponed, None);
            entry.want = want;
            core.runners.insert(key.clone(), entry);
            execute_stop(core, &key, out);
        }
    }
}

/// Stops the epochs that a full set at `index` does not list, but only those placed up to `index`: the sender cannot know later ones.
/// Epochs of an earlier incarnation keep running as orphans, since a restored cluster may not know them (rule P14).
fn remove_absent(core: &mut Core, listed: &BTreeSet<RunnerKey>, index: Epoch, out: &mut Effects) {
    let absent: Vec<RunnerKey> =
        core.runners.keys().filter(|key| !listed.contains(key) && key.epoch() <= index).cloned().collect();
    for key in absent {
        let Some(entry) = core.runners.get_mut(&key) else { continue };
        // An end is reported until the cluster acknowledges it, even if the set does not list the epoch.
        if matches!(entry.phase, Phase::Ended | Phase::EndingUnstarted) {
            continue;
        }
        if key.epoch().incarnation < index.incarnation {
            mark_orphaned(&key, entry);
            continue;
        }
        info!(runner = %key, %index, reason = REASON_NOT_WANTED, "the cluster no longer wants this epoch here");
        entry.want.escalate(DesiredState::Gone);
        if matches!(entry.phase, Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded) {
            core.runners.remove(&key);
            core.dirty.remove(&key);
            out.push(Effect::DiscardIntent { key });
        } else {
            execute_stop(core, &key, out);
        }
    }
    halt::finish_when_done(core, out);
}

fn mark_orphaned(key: &RunnerKey, entry: &mut RunnerEntry) {
    if !entry.orphaned {
        warn!(runner = %key, "unknown to the cluster: quarantined as orphaned, it keeps running");
    }
    entry.orphaned = true;
}

/// Retries every postponed start.
pub(super) fn retry_postponed(core: &mut Core, out: &mut Effects) {
    let mut keys = Vec::new();
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Postponed && entry.start.is_some() {
            entry.phase = Phase::RecordingIntent;
            entry.report.reason.clear();
            keys.push(key.clone());
        }
    }
    if !keys.is_empty() {
        out.push(Effect::RecordIntents { keys, seen: core.durable_seen() });
    }
}

/// Starts waiting runners, at most [`STARTS_MAX`] at a time. A runner keeps waiting while the host's lease leaves too little time to
/// start it (rule P10).
pub(super) fn start_waiting(core: &mut Core, out: &mut Effects) {
    if core.lease.granted.is_none() {
        return;
    }
    let mut without_lease = VecDeque::new();
    while core.starting < STARTS_MAX {
        let Some(key) = core.waiting.pop_front() else { break };
        let is_waiting =
            |entry: &&RunnerEntry| entry.phase == Phase::IntentRecorded && entry.want == DesiredState::Run;
        let Some(entry) = core.runners.get(&key).filter(is_waiting) else { continue };
        let Some(start) = entry.start.clone() else { continue };
        let Some(deadline) = start_deadline(core, &start) else {
            without_lease.push_back(key);
            continue;
        };
        core.starting += 1;
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.phase = Phase::Starting;
            entry.lease.record_start(deadline);
        }
        out.push(Effect::Spawn { key, start, deadline });
    }
    without_lease.append(&mut core.waiting);
    core.waiting = without_lease;
}

#[cfg(test)]
mod tests {
    use super::super::effect::RunnerEvent;
    use super::super::world::{identity, key};
    use super::super::{Inventory, on_runner};
    use super::*;

    #[test]
    fn p02_a_runner_that_ran_before_the_data_directory_was_restored_is_not_started_again() {
        let unexecuted = key(1, Epoch::new(1, 3));
        let inventory = Inventory { intended: vec![unexecuted.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let order = |index, ran| v1::DesiredRunner {
            runner: key(1, Epoch::new(1, index)).runner().into(),
            epoch: Some(Epoch::new(1, index).into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ran,
            ..Default::default()
        };
        let runners = vec![order(3, true), order(4, true), order(5, false)];
        let index = Some(Epoch::new(1, 6).into());
        on_desired(&mut core, v1::Desired { index, runners, full: true, ..Default::default() }, &mut out);
        let (ran, new) = (key(1, Epoch::new(1, 4)), key(1, Epoch::new(1, 5)));
        assert!(out.contains(&Effect::RereadExit { key: ran.clone() }), "{out:?}");
        assert!(
            out.contains(&Effect::RereadExit { key: unexecuted }),
            "the order alone was in the backup: {out:?}"
        );
        let records_intent =
            |effect: &Effect| matches!(effect, Effect::RecordIntents { keys, .. } if *keys == [new.clone()]);
        assert!(out.iter().any(records_intent), "{out:?}");
        let lost = v1::Observation { rev: 1000, ..super::super::blank_report(&ran, v1::RunnerState::Failed) };
        on_runner(&mut core, &ran, RunnerEvent::ExitReread(lost), &mut out);
        assert_eq!(core.report(&ran).map(v1::Observation::state), Some(v1::RunnerState::Failed));
    }

    #[test]
    fn p30_an_unexecuted_start_from_before_a_recovery_fails() {
        let requested = key(1, Epoch::new(1, 3));
        let inventory = Inventory { intended: vec![requested.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let runners = vec![v1::DesiredRunner {
            runner: requested.runner().into(),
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
    fn p10_a_start_interrupted_by_an_agent_crash_is_retried_if_no_shim_was_spawned() {
        let at = Epoch::new(1, 5);
        let key = key(1, at);
        let inventory = Inventory { seen: at, undetermined: vec![key.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Effects::new());
        let order = v1::DesiredRunner {
            runner: key.runner().into(),
            epoch: Some(key.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ..Default::default()
        };
        let index = Some(Epoch::new(1, 6).into());
        let desired = v1::Desired { index, runners: vec![order], full: true, ..Default::default() };
        on_desired(&mut core, desired, &mut out);
        on_runner(&mut core, &key, RunnerEvent::StartDeferred { cause: "no trace".into() }, &mut out);
        out.clear();
        retry_postponed(&mut core, &mut out);
        assert!(matches!(&out[..], [Effect::RecordIntents { keys, .. }] if *keys == [key]), "{out:?}");
    }
}
