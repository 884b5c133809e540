//! Updates the supervisor's state ([`Core`]) with the events that the I/O layer reports about runners, and with the cluster's
//! acknowledgements of reports.
//!
//! To start a runner, the agent first records a *start intent* by creating the runner's directory on disk. It then spawns the *shim*,
//! the process that owns the runner's terminal. A *report* tells the cluster a runner's state, and has a revision number, `rev`. A runner
//! is *dirty* while its newest report has not been sent, and *settled* once the cluster has acknowledged its end.
//!
//! This file does no I/O. Its functions add [`Effect`]s to `out`, which the I/O layer then carries out.

use stratavore_proto::v1;
use tracing::{info, warn};

use super::desired::{REASON_DISK_FULL, settle, start_waiting};
use super::effect::{Effect, RunnerEvent};
use super::entry::{Phase, RunnerEntry, is_final};
use super::halt::{self, execute_stop};
use super::{Core, Effects, deadline, truncate_texts};
use crate::epoch::RunnerKey;

/// How often a start may fail for lack of processes or files before the launch counts as failed. Attempts are 2 s apart.
const START_ATTEMPTS_MAX: u32 = 5;

/// Handles an event about one runner. Late and repeated events change nothing.
pub fn on_runner(core: &mut Core, key: &RunnerKey, event: RunnerEvent, out: &mut Effects) {
    match event {
        RunnerEvent::IntentRecorded => on_intent_recorded(core, key, out),
        RunnerEvent::IntentFailed { cause } => postpone(core, key, Phase::RecordingIntent, &cause),
        RunnerEvent::Observed(report) | RunnerEvent::EndedUnstarted(report) => {
            on_observed(core, key, report, out)
        }
        RunnerEvent::Readopted(report) => {
            // A stop request may have been lost with the connection to the shim. Sending it again is harmless.
            if let Some(entry) = core.runners.get_mut(key) {
                entry.stop_sent = None;
            }
            on_observed(core, key, report, out);
        }
        RunnerEvent::LeaseReported(lease) => deadline::on_shim_lease(core, key, lease, out),
        RunnerEvent::StartDeferred { cause } => on_deferred(core, key, &cause, out),
        RunnerEvent::ExitReread(report) => on_exit_reread(core, key, report),
    }
    halt::finish_when_done(core, out);
}

fn on_intent_recorded(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key).filter(|entry| entry.phase == Phase::RecordingIntent) else {
        return;
    };
    entry.phase = Phase::IntentRecorded;
    core.waiting.push_back(key.clone());
    start_waiting(core, out);
}

/// Postpones a start that is in phase `from`, and reports why. A later tick retries it.
fn postpone(core: &mut Core, key: &RunnerKey, from: Phase, cause: &str) {
    let Some(entry) = core.runners.get_mut(key).filter(|entry| entry.phase == from) else { return };
    warn!(runner = %key, cause, "the start is postponed and will be retried");
    entry.phase = Phase::Postponed;
    if entry.report.reason != cause {
        cause.clone_into(&mut entry.report.reason);
        truncate_texts(&mut entry.report);
        core.mark_dirty(key);
    }
}

/// Handles a shim that could not be started for lack of a resource, such as disk space or processes.
fn on_deferred(core: &mut Core, key: &RunnerKey, cause: &str, out: &mut Effects) {
    let is_starting = core.runners.get(key).is_some_and(|entry| entry.phase == Phase::Starting);
    if !is_starting {
        return;
    }
    core.starting -= 1;
    postpone(core, key, Phase::Starting, cause);
    give_up_after_attempts(core, key, cause, out);
    // This does something only if a stop was requested.
    execute_stop(core, key, out);
    start_waiting(core, out);
}

/// Counts a failed attempt. After too many it fails the launch, so that its user sees the cause. A full disk does not count, since
/// space may be freed at any time.
fn give_up_after_attempts(core: &mut Core, key: &RunnerKey, cause: &str, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key).filter(|_| !cause.starts_with(REASON_DISK_FULL)) else {
        return;
    };
    entry.attempts += 1;
    if entry.attempts >= START_ATTEMPTS_MAX {
        entry.phase = Phase::EndingUnstarted;
        let reason = format!("start_failed: {cause}");
        out.push(Effect::EndUnstarted { key: key.clone(), state: v1::RunnerState::Failed, reason });
    }
}

/// Stores a new report about a runner, unless the report is outdated or the runner has already ended.
fn on_observed(core: &mut Core, key: &RunnerKey, mut report: v1::Observation, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    if entry.phase == Phase::Ended || report.rev < entry.report.rev {
        return;
    }
    truncate_texts(&mut report);
    let changed = report.rev != entry.report.rev || report.state != entry.report.state;
    let was_starting = entry.phase == Phase::Starting;
    let ended = is_final(&report);
    entry.phase = if ended { Phase::Ended } else { Phase::Live };
    entry.report = report;
    entry.start = None;
    deadline::record_first_running(entry);
    if changed {
        core.mark_dirty(key);
    }
    if was_starting {
        core.starting -= 1;
        start_waiting(core, out);
    }
    if !ended {
        execute_stop(core, key, out);
    } else if let Some(entry) = core.runners.get(key) {
        info!(runner = %key, reason = %entry.report.reason, "ended");
    }
}

/// Reports a settled runner's end again. The cluster has asked about the runner, and its exit record was read from disk.
fn on_exit_reread(core: &mut Core, key: &RunnerKey, mut report: v1::Observation) {
    if !is_final(&report) || !core.settled.remove(key) {
        return;
    }
    truncate_texts(&mut report);
    core.runners.insert(key.clone(), RunnerEntry::observed(report));
    core.mark_dirty(key);
}

/// Handles the cluster's acknowledgement of the reports up to `rev`. Only this removes an ended runner from memory.
pub(super) fn on_ack(core: &mut Core, key: &RunnerKey, rev: u64, out: &mut Effects) {
    if let Some(entry) = core.runners.get_mut(key) {
        entry.acked_rev = entry.acked_rev.max(rev);
    }
    deadline::on_acknowledged(core, key, rev, out);
    let end_is_acknowledged =
        core.runners.get(key).is_some_and(|entry| entry.phase == Phase::Ended && entry.report.rev <= rev);
    if end_is_acknowledged {
        settle(core, key, out);
        halt::finish_when_done(core, out);
    }
}
