//! The changes to a runner's record that several Raft commands share: ending the runner, queueing it again, marking it lost and
//! asking it to stop.
//!
//! A runner's `run_details` are extra facts about its current epoch, such as that it is being moved to another host or parked.

use std::sync::Arc;

use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::host::KillMechanism;
use crate::id::ProjectName;
use crate::migration::{OldRule, first_ends};
use crate::runner::end::{self, EndDecision};
use crate::runner::restart::{EARLIER_STARTS_MAX, PastStart, RESTART_BACKOFF, RESTART_LIMIT, Retry};
use crate::runner::{
    Exit, LostReason, OnDisconnect, PAUSED, QUOTA_REACHED, RunDetails, RunnerRecord, RunnerState, Want,
};
use crate::session::owner;
use crate::session::parking;
use crate::time::Millis;

/// End reason of a runner whose host has rebooted.
pub(crate) const HOST_REBOOTED: &str = "host_rebooted";

/// End reason of a runner that a fence has declared dead.
pub(crate) const HOST_FENCED: &str = "host_fenced";

/// End reason of a runner that an operator declared dead.
pub(crate) const DECLARED_DEAD: &str = "declared_dead";

/// End reason of a runner whose host an operator removed by force (rule P18 in docs/internals/protocol.md).
pub(crate) const LOST_WITH_HOST: &str = "lost_with_host";

/// End reason of a runner that was killed before it was placed.
pub(crate) const KILLED: &str = "killed";

/// End reason of a runner that exceeded its `--max-runtime`.
pub(crate) const MAX_RUNTIME: &str = "max_runtime";

/// End reason of a runner that was killed with `--force` while it was lost.
pub(crate) const CLOSED_WHILE_LOST: &str = "closed_while_lost";

/// How an epoch ends.
pub(crate) struct EpochEnd {
    pub(crate) state: RunnerState,
    pub(crate) exit: Option<Exit>,
    pub(crate) reason: String,
    /// Whether it is proven that none of the epoch's processes is left (rule P8).
    pub(crate) settled: bool,
}

/// Ends a live runner's epoch and records how it ended. [`end::decide`] decides whether the runner restarts. A runner that
/// restarts is queued again as soon as it is settled: either here, or later by [`settle`].
pub(crate) fn end_epoch(tx: &mut Tx<'_>, runner: RunnerRecord, mut ending: EpochEnd) {
    crate::session::failed_start::detect(tx.state(), &runner, &mut ending);
    let mut decision = end::decide(tx.state(), &runner, &ending);
    // A session does not resume automatically once too many hosts have died while running it.
    if !owner::record_end_and_may_resume(tx, &runner, &ending) {
        (decision, ending.reason) =
            (EndDecision::StaysEnded, crate::session::losses::LOST_THREE_HOSTS.into());
    }
    if matches!(decision, EndDecision::Restarts { .. })
        && let Some(reason) = crate::session::restored::halt_if_lacking(tx, &runner)
    {
        (decision, ending.reason) = (EndDecision::StaysEnded, reason.into());
    }
    if decision == EndDecision::GaveUp {
        (ending.state, ending.reason) = (RunnerState::Failed, RESTART_LIMIT.into());
    }
    let project = runner.project.clone();
    let parked = parking::parked_mark_after(&runner, &ending)
        .filter(|_| matches!(decision, EndDecision::Restarts { .. }));
    let runner = record_end(tx, runner, ending);
    // The `boot` mark says that the host has rebooted since the runner started. The mark is needed only until the runner is
    // settled.
    let boot = runner.run_details.boot.filter(|_| !runner.settled);
    let run_details =
        RunDetails { boot, is_moving: false, parked, awaits_predecessors: false, ..runner.run_details };
    let runner = RunnerRecord { restart_wanted: false, run_details, ..runner };
    match decision {
        EndDecision::StaysEnded | EndDecision::GaveUp => tx.put_runner(runner),
        // Queue the runner before `admit_waiting` runs, so that it can take back the quota place that it has just freed.
        EndDecision::Restarts { retry, why } if runner.settled => {
            requeue(tx, RunnerRecord { retry: Some(retry), ..runner }, &why);
        }
        EndDecision::Restarts { retry, .. } => {
            tx.put_runner(RunnerRecord { retry: Some(retry), restart_wanted: true, ..runner });
        }
    }
    admit_waiting(tx, &project);
}

/// Marks an ended runner as settled (rules P8, P15). If a restart was decided when the runner ended, the runner is queued again,
/// unless a live runner has taken its name since.
pub(crate) fn settle(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let will_restart = runner.restart_wanted && tx.state().live_runner_named(&runner.name).is_none();
    let run_details = RunDetails { boot: None, ..runner.run_details };
    let now = tx.now();
    // If the runner restarts, it still waits for the rest of its back-off delay. Otherwise the delay is cleared.
    let retry = runner.retry.clone().map(|retry| {
        let left_ms = if will_restart { retry.not_before.since(now) } else { 0 };
        retry.with_delay(now, left_ms)
    });
    let runner = RunnerRecord { settled: true, restart_wanted: false, run_details, retry, ..runner };
    tx.put_runner(runner.clone());
    if will_restart {
        requeue(tx, runner, LEFTOVERS_GONE);
    }
}

/// The reason that the restart event shows if the restart had to wait for the previous epoch's processes to exit.
const LEFTOVERS_GONE: &str = "nothing of its last start is left";

/// Ends an epoch although its host has not reported the end. Either the cluster has proof that the epoch is over, or an operator
/// has declared it dead (rules P8, P15). If the runner has already ended, this only settles it.
pub(crate) fn end_epoch_without_report(tx: &mut Tx<'_>, runner: RunnerRecord, reason: &str) {
    if tx.state().has_old_rule(OldRule::FirstEnds) {
        return first_ends::close_epoch(tx, runner, reason);
    }
    if !runner.is_live() {
        return settle(tx, runner);
    }
    let exit = Some(Exit { reason: reason.to_owned(), ..Exit::default() });
    end_epoch(
        tx,
        runner,
        EpochEnd { state: RunnerState::Failed, exit, reason: reason.to_owned(), settled: true },
    );
}

/// Writes `end` into the runner's record and emits the event for it. Returns the updated record.
pub(crate) fn record_end(tx: &mut Tx<'_>, mut runner: RunnerRecord, end: EpochEnd) -> RunnerRecord {
    // `leftovers` lists the runner's processes that the host could not kill.
    let has_leftovers = end.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty());
    runner.state = end.state;
    runner.exit = end.exit.map(Arc::new);
    runner.reason = end.reason;
    runner.lost = None;
    runner.admitted = false;
    if let Some(retry) = &mut runner.retry {
        // `not_before` is the end of the back-off delay before a restart. 0 means that there is no delay.
        retry.not_before = Millis(0);
    }
    runner.ended_at = Some(tx.now());
    runner.settled = end.settled && !has_leftovers;
    let kind = match end.state {
        RunnerState::Failed => EventKind::RunnerFailed,
        _ => EventKind::RunnerStopped,
    };
    tx.emit_runner_event(kind, &runner, &runner.reason);
    tx.put_runner(runner.clone());
    runner
}

/// Makes an ended, settled runner pending again. It keeps its id, and gets a new epoch once it is placed. `why` is the reason
/// that the restart event shows.
pub(crate) fn requeue(tx: &mut Tx<'_>, runner: RunnerRecord, why: &str) {
    let runner =
        if tx.state().has_old_rule(OldRule::FirstEnds) { runner } else { add_last_start_to_history(runner) };
    let admitted = !runner.spec.exemption.is_empty() || has_quota_place(tx, &runner.project);
    let queue_place = tx.next_queue_place();
    let is_backing_off = runner.retry.as_ref().is_some_and(|retry| retry.not_before > Millis(0));
    let parked = runner.run_details.parked;
    let reason = match (admitted, parked) {
        (false, _) => QUOTA_REACHED,
        (true, _) if runner.run_details.is_paused => PAUSED,
        (true, Some(parked)) => parked.reason.as_str(),
        (true, None) if is_backing_off => RESTART_BACKOFF,
        (true, None) => "",
    };
    let runner = RunnerRecord {
        admitted,
        queued: queue_place,
        reason: reason.into(),
        restarts: runner.restarts.saturating_add(1),
        run_details: RunDetails { parked, is_paused: runner.run_details.is_paused, ..RunDetails::default() },
        ..reset_to_pending(runner)
    };
    tx.emit_runner_event(EventKind::RunnerRestarted, &runner, why);
    parking::emit_parked_events(tx, &runner);
    if !admitted {
        tx.emit_runner_event(EventKind::RunnerQueued, &runner, QUOTA_REACHED);
    }
    tx.put_runner(runner);
}

/// Adds the start that has just ended to the runner's history (`earlier`). The history entry says how that start ended. It
/// also names the host, because the start's output is kept on that host.
fn add_last_start_to_history(mut runner: RunnerRecord) -> RunnerRecord {
    let Some((epoch, host)) = runner.epoch.zip(runner.host) else { return runner };
    let mut exit = runner.exit.as_deref().cloned().unwrap_or_default();
    exit.leftovers.clear();
    // The runner's reason can be the exit's reason followed by details, as in `program_missing: claude: …`. Keep the longer text.
    if runner.reason.starts_with(&exit.reason) {
        exit.reason.clone_from(&runner.reason);
    }
    let last = PastStart { epoch, host, exit: Arc::new(exit) };
    runner.retry = Some(Retry { last: Some(last.clone()), ..runner.retry.unwrap_or_default() });
    let surplus = (runner.earlier.len() + 1).saturating_sub(EARLIER_STARTS_MAX);
    runner.earlier.drain(..surplus);
    runner.earlier.push(last);
    runner
}

/// Returns the runner in the pending state, with all data about its placement and its last start cleared.
pub(crate) fn reset_to_pending(runner: RunnerRecord) -> RunnerRecord {
    RunnerRecord {
        state: RunnerState::Pending,
        lost: None,
        want: Want::Run,
        restart_wanted: false,
        epoch: None,
        host: None,
        on_disconnect: OnDisconnect::Keep,
        // How long the runner is allowed to run on after its host has lost contact with the leader.
        hold_ms: 0,
        // The sequence number of the host's latest report about the runner.
        rev: 0,
        pid: 0,
        kill_mechanism: KillMechanism::Unknown,
        exit: None,
        reason: String::new(),
        started_at: None,
        ended_at: None,
        settled: true,
        run_details: RunDetails { is_paused: runner.run_details.is_paused, ..RunDetails::default() },
        ..runner
    }
}

/// Whether one more runner of the project can be admitted.
pub(crate) fn has_quota_place(tx: &Tx<'_>, project: &ProjectName) -> bool {
    free_quota_places(tx, project) > 0
}

/// How many more runners of the project can be admitted.
pub(crate) fn free_quota_places(tx: &Tx<'_>, project: &ProjectName) -> u32 {
    let max = tx.state().project(project).map_or(0, |project| project.max_runners);
    max.saturating_sub(tx.state().admitted_runner_count(project))
}

/// Gives the project's free quota places to its waiting runners, in queue order.
pub(crate) fn admit_waiting(tx: &mut Tx<'_>, project: &ProjectName) {
    while has_quota_place(tx, project) {
        let Some(runner) = tx.state().next_to_admit(project).cloned() else { return };
        tx.put_runner(RunnerRecord { admitted: true, reason: String::new(), ..runner });
    }
}

/// Marks a placed runner as lost (rule P15). Does nothing if the runner is already lost.
pub(crate) fn mark_lost(tx: &mut Tx<'_>, runner: RunnerRecord, lost: LostReason) {
    if runner.state.is_placed() && runner.lost.is_none() {
        tx.emit_runner_event(EventKind::RunnerLost, &runner, lost.as_str());
        tx.put_runner(RunnerRecord { lost: Some(lost), ..runner });
    }
}

/// Records that a lost runner is no longer lost.
pub(crate) fn clear_lost(tx: &mut Tx<'_>, runner: RunnerRecord) {
    if runner.lost.is_some() {
        tx.emit_runner_event(EventKind::RunnerRecovered, &runner, "");
        tx.put_runner(RunnerRecord { lost: None, ..runner });
    }
}

/// What happens to a runner that was asked to stop, once it has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterStop {
    /// It stays ended.
    End,
    /// It restarts, no matter why it ended.
    Restart,
    /// It continues on another host, unless its program exited by itself before the stop took effect.
    Move,
}

/// Records a request to stop a placed runner.
pub(crate) fn ask_to_stop(tx: &mut Tx<'_>, runner: RunnerRecord, force: bool, after: AfterStop) {
    let want = match runner.want {
        Want::Stop { force: already_forced } => Want::Stop { force: already_forced || force },
        Want::Run => Want::Stop { force },
    };
    let wants_restart = after != AfterStop::End;
    let run_details = RunDetails {
        is_moving: after == AfterStop::Move && !tx.state().has_old_rule(OldRule::FirstEnds),
        ..runner.run_details
    };
    if want == runner.want && wants_restart == runner.restart_wanted && run_details == runner.run_details {
        return;
    }
    let reason = match (after, force) {
        (AfterStop::Move, _) if run_details.parked.is_some() => "park",
        (AfterStop::Restart | AfterStop::Move, _) => "restart",
        // `overdue` says that the runner has exceeded its `--max-runtime`.
        (AfterStop::End, false) if run_details.overdue => MAX_RUNTIME,
        (AfterStop::End, true) => "kill --force",
        (AfterStop::End, false) => "kill",
    };
    tx.emit_runner_event(EventKind::RunnerStopRequested, &runner, reason);
    let stop_request_id = tx.request_id.or(runner.stop_request_id);
    tx.put_runner(RunnerRecord {
        want,
        restart_wanted: wants_restart,
        stop_request_id,
        run_details,
        ..runner
    });
}
