//! Desired state: what the cluster wants on this host, at which state index.

use std::collections::{BTreeSet, VecDeque};

use stratavore_proto::v1;
use tracing::{info, warn};

use super::deadline::{Terms, to_arm};
use super::effect::Effect;
use super::entry::{Entry, Phase, REASON_NOT_WANTED, Want};
use super::halt::{self, execute_stop};
use super::{Core, Out, STARTS_MAX};
use crate::epoch::{Epoch, RunnerKey};

/// Reason shown while a start waits for disk space.
pub(super) const REASON_DISK_FULL: &str = "disk_full";

/// Handles one frame of desired state. A set may come in several frames (`more`); only its last one counts as seen.
pub(super) fn on_desired(core: &mut Core, desired: v1::Desired, out: &mut Out) {
    let Some(index) = desired.index.as_ref().map(Epoch::from) else {
        warn!("a desired set without index is ignored");
        return;
    };
    if index.incarnation < core.seen.incarnation {
        warn!(%index, seen = %core.seen, "a desired set of an older incarnation is refused");
        return;
    }
    if core.halt.is_some() {
        return;
    }
    let stale = index < core.seen;
    let mut set = core.partial.take().unwrap_or_default();
    for mut order in desired.runners {
        // An older state proves nothing about what is here.
        order.ran &= !stale;
        match RunnerKey::from_wire(&order.runner, order.epoch.as_ref()) {
            Ok(key) => {
                set.named.insert(key.clone());
                // Starts ordered by an earlier incarnation were recalled when this one began.
                let recalled = key.epoch().incarnation < index.incarnation;
                let may_start = !stale && key.epoch() <= index && !recalled;
                on_order(core, key.clone(), order, desired.full, may_start, &mut set.intents, out);
                if recalled {
                    end_unstarted(core, key, out);
                }
            }
            Err(error) => warn!(%error, "an order names no runner"),
        }
    }
    if desired.more {
        core.partial = Some(set);
        return;
    }
    if desired.full && !stale {
        remove_absent(core, &set.named, index, out);
    }
    let advanced = index > core.seen;
    core.seen = core.seen.max(index);
    if advanced || !set.intents.is_empty() {
        out.push(Effect::Intend { keys: set.intents, seen: core.durable_seen() });
    }
}

/// The part of a set that has come so far.
#[derive(Debug, Default)]
pub(super) struct Partial {
    named: BTreeSet<RunnerKey>,
    /// Their directories are created with the last frame: only then does the index that ordered them count as seen.
    intents: Vec<RunnerKey>,
}

/// The link broke within a set: its starts wait for the next one.
pub(super) fn drop_partial(core: &mut Core) {
    for key in core.partial.take().unwrap_or_default().intents {
        if let Some(entry) = core.runners.get_mut(&key).filter(|entry| entry.phase == Phase::Intending) {
            entry.phase = Phase::Held;
        }
    }
}

fn on_order(
    core: &mut Core,
    key: RunnerKey,
    order: v1::DesiredRunner,
    full: bool,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Out,
) {
    let want = match order.want() {
        v1::Want::Run => Want::Run,
        v1::Want::Stop => {
            let reason =
                if order.stop_reason.is_empty() { "stopped".into() } else { order.stop_reason.clone() };
            Want::Stop { force: order.force, reason }
        }
        v1::Want::Gone => Want::Gone,
        v1::Want::Unspecified => {
            warn!(runner = %key, want = order.want, "an order that this version does not know is ignored");
            return;
        }
    };
    if order.ran && is_blank(core, &key) {
        core.runners.remove(&key);
        core.dirty.remove(&key);
        on_vanished(core, key, out);
    } else if core.runners.contains_key(&key) {
        on_known(core, &key, want, order.start, may_start, intents, out);
    } else if core.settled.contains(&key) {
        // Acknowledged once; a full set that still names it comes from a state that does not know (restore, lag).
        if full {
            out.push(Effect::Recall { key });
        }
    } else if order.ran {
        on_vanished(core, key, out);
    } else {
        on_unknown(core, key, want, order.start, may_start, intents, out);
    }
}

/// P30: an order of an earlier incarnation never gets a lease to start under. Its end lets the cluster place the runner again.
fn end_unstarted(core: &mut Core, key: RunnerKey, out: &mut Out) {
    let waits = |entry: &&mut Entry| matches!(entry.phase, Phase::Held | Phase::Intending | Phase::Intended);
    if let Some(entry) = core.runners.get_mut(&key).filter(waits) {
        entry.phase = Phase::Concluding;
        let reason = "lease_expired: the cluster was recovered before it could start".to_owned();
        out.push(Effect::Conclude { key, state: v1::RunnerState::Failed, reason });
    }
}

/// Whether the only trace here is a start intent that this process found and that was never executed.
fn is_blank(core: &Core, key: &RunnerKey) -> bool {
    core.runners.get(key).is_some_and(|entry| entry.phase == Phase::Intended && entry.start.is_none())
}

/// A request about an epoch that is on this host.
fn on_known(
    core: &mut Core,
    key: &RunnerKey,
    want: Want,
    start: Option<v1::RunnerStart>,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Out,
) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    if want != Want::Gone {
        entry.orphaned = false;
    }
    entry.want.raise(want);
    if entry.want == Want::Run {
        let Some(start) = start else { return };
        entry.lease.terms.get_or_insert_with(|| Terms::of_start(&start));
        let waits = matches!(entry.phase, Phase::Held | Phase::Intending | Phase::Intended);
        // Whether its shim ever came to run is not known yet, and the order is not sent twice.
        let unclear = entry.phase == Phase::Starting && entry.start.is_none();
        if !may_start || !(waits || unclear) {
            return;
        }
        // An intent found on disk after a restart waits for exactly this; its index may not have become durable.
        if waits && entry.start.is_none() && entry.phase != Phase::Intending {
            entry.phase = Phase::Intending;
            intents.push(key.clone());
        }
        // The same order under a later host epoch (P10) takes the place of the earlier one.
        entry.start = Some(Box::new(start));
        return;
    }
    execute_stop(core, key, out);
}

/// The end needs no more reporting: the shim may exit, the output stays.
pub(super) fn settle(core: &mut Core, key: &RunnerKey, out: &mut Out) {
    core.runners.remove(key);
    core.dirty.remove(key);
    core.settled.insert(key.clone());
    out.push(Effect::Reap { key: key.clone() });
}

/// The cluster has seen it run here, but this host knows nothing of it, as after restoring a backup: it is never started again (P2).
/// First the host proves that none of its processes is running, then it reports the end like any other.
fn on_vanished(core: &mut Core, key: RunnerKey, out: &mut Out) {
    warn!(runner = %key, "it ran here, and its directory is gone");
    core.settled.insert(key.clone());
    out.push(Effect::Recall { key });
}

/// A request about an epoch of which this host has no trace.
fn on_unknown(
    core: &mut Core,
    key: RunnerKey,
    want: Want,
    start: Option<v1::RunnerStart>,
    may_start: bool,
    intents: &mut Vec<RunnerKey>,
    out: &mut Out,
) {
    if !may_start || key.epoch() <= core.floor {
        // It was here and its directory is gone, or the set is older than the watermark: do nothing, never start it a second time.
        warn!(runner = %key, seen = %core.seen, "a start order for an epoch that this host has already seen is ignored");
        return;
    }
    match (want, start) {
        (Want::Run, Some(start)) => {
            let phase = if core.disk_full { Phase::Held } else { Phase::Intending };
            let mut entry = Entry::new(&key, phase, Some(Box::new(start)));
            if phase == Phase::Held {
                entry.report.reason = REASON_DISK_FULL.into();
                core.dirty.insert(key.clone());
            } else {
                intents.push(key.clone());
            }
            core.runners.insert(key, entry);
        }
        (Want::Run, None) => warn!(runner = %key, "an order to run without a start is ignored"),
        (want, _) => {
            // Ended before it ever reached this host: recorded once, durably, so that no later set can start it.
            let mut entry = Entry::new(&key, Phase::Held, None);
            entry.want = want;
            core.runners.insert(key.clone(), entry);
            execute_stop(core, &key, out);
        }
    }
}

/// P14: a full set at `index` removes only epochs that its author can have known; those left by an earlier incarnation are quarantined,
/// since a restored state may not know them.
fn remove_absent(core: &mut Core, named: &BTreeSet<RunnerKey>, index: Epoch, out: &mut Out) {
    let absent: Vec<RunnerKey> =
        core.runners.keys().filter(|key| !named.contains(key) && key.epoch() <= index).cloned().collect();
    for key in absent {
        let Some(entry) = core.runners.get_mut(&key) else { continue };
        // An end is reported until it is acknowledged, wanted or not.
        if matches!(entry.phase, Phase::Ended | Phase::Concluding) {
            continue;
        }
        if key.epoch().incarnation < index.incarnation {
            quarantine(&key, entry);
            continue;
        }
        info!(runner = %key, %index, reason = REASON_NOT_WANTED, "the cluster no longer wants this epoch here");
        entry.want.raise(Want::Gone);
        if matches!(entry.phase, Phase::Held | Phase::Intending | Phase::Intended) {
            core.runners.remove(&key);
            core.dirty.remove(&key);
            out.push(Effect::Discard { key });
        } else {
            execute_stop(core, &key, out);
        }
    }
    halt::finish_when_done(core, out);
}

fn quarantine(key: &RunnerKey, entry: &mut Entry) {
    if !entry.orphaned {
        warn!(runner = %key, "unknown to the cluster: quarantined as orphaned, it keeps running");
    }
    entry.orphaned = true;
}

/// Retries every held start.
pub(super) fn retry_held(core: &mut Core, out: &mut Out) {
    let mut keys = Vec::new();
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Held && entry.start.is_some() {
            entry.phase = Phase::Intending;
            entry.report.reason.clear();
            keys.push(key.clone());
        }
    }
    if !keys.is_empty() {
        out.push(Effect::Intend { keys, seen: core.durable_seen() });
    }
}

/// Starts waiting runners while start slots are free; one that cannot be armed keeps waiting (P10).
pub(super) fn start_waiting(core: &mut Core, out: &mut Out) {
    if core.lease.granted.is_none() {
        return;
    }
    let mut unarmed = VecDeque::new();
    while core.starting < STARTS_MAX {
        let Some(key) = core.waiting.pop_front() else { break };
        let waits = |entry: &&Entry| entry.phase == Phase::Intended && entry.want == Want::Run;
        let Some(entry) = core.runners.get(&key).filter(waits) else { continue };
        let Some(start) = entry.start.clone() else { continue };
        let Some(deadline) = to_arm(core, &start) else {
            unarmed.push_back(key);
            continue;
        };
        core.starting += 1;
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.phase = Phase::Starting;
            entry.lease.armed(deadline);
        }
        out.push(Effect::Spawn { key, start, deadline });
    }
    unarmed.append(&mut core.waiting);
    core.waiting = unarmed;
}

#[cfg(test)]
mod tests {
    use super::super::effect::RunnerEvent;
    use super::super::world::{identity, key};
    use super::super::{Inventory, on_runner};
    use super::*;

    #[test]
    fn p02_what_ran_before_the_directory_was_restored_is_not_started_again() {
        let blank = key(1, Epoch::new(1, 3));
        let inventory = Inventory { intended: vec![blank.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Out::new());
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
        assert!(out.contains(&Effect::Recall { key: ran.clone() }), "{out:?}");
        assert!(out.contains(&Effect::Recall { key: blank }), "the order alone was in the backup: {out:?}");
        let intends =
            |effect: &Effect| matches!(effect, Effect::Intend { keys, .. } if *keys == [new.clone()]);
        assert!(out.iter().any(intends), "{out:?}");
        let lost = v1::Observation { rev: 1000, ..super::super::blank_report(&ran, v1::RunnerState::Failed) };
        on_runner(&mut core, &ran, RunnerEvent::Recalled(lost), &mut out);
        assert_eq!(core.report(&ran).map(v1::Observation::state), Some(v1::RunnerState::Failed));
    }

    #[test]
    fn p30_an_order_from_before_a_recovery_that_was_not_carried_out_ends() {
        let ordered = key(1, Epoch::new(1, 3));
        let inventory = Inventory { intended: vec![ordered.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Out::new());
        let runners = vec![v1::DesiredRunner {
            runner: ordered.runner().into(),
            epoch: Some(ordered.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ..Default::default()
        }];
        let index = Some(Epoch::new(2, 2).into());
        on_desired(&mut core, v1::Desired { index, runners, full: true, ..Default::default() }, &mut out);
        assert!(matches!(&out[0], Effect::Conclude { key, .. } if *key == ordered), "{out:?}");
    }

    #[test]
    fn p10_a_start_that_the_agent_died_in_is_made_again_when_nothing_came_of_it() {
        let at = Epoch::new(1, 5);
        let key = key(1, at);
        let inventory = Inventory { seen: at, unclear: vec![key.clone()], ..Inventory::default() };
        let (mut core, mut out) = (Core::new(identity(), inventory), Out::new());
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
        retry_held(&mut core, &mut out);
        assert!(matches!(&out[..], [Effect::Intend { keys, .. }] if *keys == [key]), "{out:?}");
    }
}
