//! Part of the host agent's *supervisor*, which decides when to start and stop runners. This file updates the supervisor's
//! state ([`Core`]) when the I/O layer reports an event about a runner, and when the cluster acknowledges a report.
//!
//! To start a runner, the host agent first records a *start intent* by creating the runner's directory on disk. It then spawns
//! the shim. A *report* (`v1::Observation`) tells the cluster a runner's state, and has a revision number, `rev`. A runner is
//! *dirty* while its newest report has not been sent. It is *settled* once the cluster has acknowledged that the runner has
//! ended.
//!
//! This file does no I/O. Its functions add [`Effect`]s to `out`, which the I/O layer then carries out.

use stratavore_proto::v1;
use tracing::{info, warn};

use super::desired::{REASON_DISK_FULL, settle, start_waiting_runners};
use super::effect::{Effect, RunnerEvent};
use super::entry::{Phase, RunnerEntry, is_end_report};
use super::halt::{self, stop_if_requested};
use super::{Core, Effects, deadline, truncate_texts};
use crate::epoch::RunnerKey;

/// The launch fails after this many start attempts have failed for lack of processes or file descriptors. Attempts are 2 s apart.
const START_ATTEMPTS_MAX: u32 = 5;

/// Handles an event about one runner. Late and repeated events change nothing.
pub fn on_runner(core: &mut Core, key: &RunnerKey, event: RunnerEvent, out: &mut Effects) {
    match event {
        RunnerEvent::IntentRecorded => on_intent_recorded(core, key, out),
        RunnerEvent::IntentFailed { cause } => postpone(core, key, Phase::RecordingIntent, &cause),
        RunnerEvent::Observed(report) | RunnerEvent::EndedUnstarted(report) => {
            on_report(core, key, report, out)
        }
        RunnerEvent::Reconnected(report) => {
            // A stop request might have been lost when the connection to the shim broke. Forget that it was sent, so that it is
            // sent again. A repeated request is harmless. `sent_stop_force` holds the `force` flag of the last request sent.
            if let Some(entry) = core.runners.get_mut(key) {
                entry.sent_stop_force = None;
            }
            on_report(core, key, report, out);
        }
        // The shim has reported the runner's *deadline*: the time by which the shim ends the runner unless this host hears from
        // the cluster again.
        RunnerEvent::DeadlineReported(reported) => deadline::on_deadline_reported(core, key, reported, out),
        RunnerEvent::ShimStartFailed { cause } => on_shim_start_failed(core, key, &cause, out),
        RunnerEvent::ExitReread(report) => on_exit_reread(core, key, report),
    }
    // During a *halt*, the host agent stops all runners and exits after the last one has ended.
    halt::exit_if_halt_is_done(core, out);
}

fn on_intent_recorded(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key).filter(|entry| entry.phase == Phase::RecordingIntent) else {
        return;
    };
    entry.phase = Phase::IntentRecorded;
    core.start_queue.push_back(key.clone());
    start_waiting_runners(core, out);
}

/// Postpones the runner's start if the runner is in `expected_phase`, and reports the cause to the cluster. The supervisor's
/// periodic timer retries the start.
fn postpone(core: &mut Core, key: &RunnerKey, expected_phase: Phase, cause: &str) {
    let Some(entry) = core.runners.get_mut(key).filter(|entry| entry.phase == expected_phase) else { return };
    warn!(runner = %key, cause, "the start is postponed and will be retried");
    entry.phase = Phase::Postponed;
    if entry.report.reason != cause {
        cause.clone_into(&mut entry.report.reason);
        truncate_texts(&mut entry.report);
        core.mark_dirty(key);
    }
}

/// Handles a shim that could not be started for lack of a resource, such as disk space or processes.
fn on_shim_start_failed(core: &mut Core, key: &RunnerKey, cause: &str, out: &mut Effects) {
    let is_starting = core.runners.get(key).is_some_and(|entry| entry.phase == Phase::Starting);
    if !is_starting {
        return;
    }
    core.starting_count -= 1;
    postpone(core, key, Phase::Starting, cause);
    count_failed_start(core, key, cause, out);
    stop_if_requested(core, key, out);
    start_waiting_runners(core, out);
}

/// Counts a failed start attempt. After [`START_ATTEMPTS_MAX`] attempts the launch fails, so that the user who launched the
/// runner sees the cause. Attempts that fail on a full disk are not counted, since space might be freed at any time.
fn count_failed_start(core: &mut Core, key: &RunnerKey, cause: &str, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key).filter(|_| !cause.starts_with(REASON_DISK_FULL)) else {
        return;
    };
    entry.failed_starts += 1;
    if entry.failed_starts >= START_ATTEMPTS_MAX {
        entry.phase = Phase::EndingUnstarted;
        let reason = format!("start_failed: {cause}");
        out.push(Effect::EndUnstarted { key: key.clone(), state: v1::RunnerState::Failed, reason });
    }
}

/// Stores a new report about a runner, unless the report is outdated or the runner has already ended.
fn on_report(core: &mut Core, key: &RunnerKey, mut report: v1::Observation, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    if entry.phase == Phase::Ended || report.rev < entry.report.rev {
        return;
    }
    truncate_texts(&mut report);
    let changed = report.rev != entry.report.rev || report.state != entry.report.state;
    let was_starting = entry.phase == Phase::Starting;
    let ended = is_end_report(&report);
    entry.phase = if ended { Phase::Ended } else { Phase::Live };
    entry.report = report;
    entry.start_request = None;
    // A new runner starts with a short deadline. That deadline is extended or removed once the cluster acknowledges the runner's
    // first `running` report, so remember that report's revision.
    deadline::record_first_running_report(entry);
    if changed {
        core.mark_dirty(key);
    }
    if was_starting {
        core.starting_count -= 1;
        start_waiting_runners(core, out);
    }
    if !ended {
        stop_if_requested(core, key, out);
        super::pause::request_if_different(core, key, out);
    } else if let Some(entry) = core.runners.get(key) {
        info!(runner = %key, reason = %entry.report.reason, "the runner has ended");
    }
}

/// Reports the end of a settled runner again, because the cluster has asked about that runner. A settled runner is no longer in
/// `core.runners`, so the I/O layer has reread its final report from disk.
fn on_exit_reread(core: &mut Core, key: &RunnerKey, mut report: v1::Observation) {
    if !is_end_report(&report) || !core.settled.remove(key) {
        return;
    }
    truncate_texts(&mut report);
    core.runners.insert(key.clone(), RunnerEntry::from_report(report));
    core.mark_dirty(key);
}

/// Handles the cluster's acknowledgement of a runner's reports up to `rev`. An ended runner stays in `core.runners` until its
/// final report is acknowledged.
pub(super) fn on_ack(core: &mut Core, key: &RunnerKey, rev: u64, out: &mut Effects) {
    if let Some(entry) = core.runners.get_mut(key) {
        entry.acked_rev = entry.acked_rev.max(rev);
    }
    // If this acknowledges that the runner is running, its deadline can be extended or removed.
    deadline::on_acknowledged(core, key, rev, out);
    let end_is_acknowledged =
        core.runners.get(key).is_some_and(|entry| entry.phase == Phase::Ended && entry.report.rev <= rev);
    if end_is_acknowledged {
        settle(core, key, out);
        halt::exit_if_halt_is_done(core, out);
    }
}
