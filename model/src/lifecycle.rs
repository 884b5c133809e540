//! The changes of a runner's state that several commands share: ending it, queueing it again, marking it lost and asking it to stop.
//!
//! - An *epoch* is one start of a runner.
//! - An ended runner is *settled* once it is proven that none of its processes is left.
//! - A runner is *lost* while the cluster cannot tell whether it runs.
//! - A project may have only so many runners at once. A runner that counts towards that limit is `admitted`, and holds a *quota place*.
//! - A *fence* is the leader's declaration that runners on a silent host are dead, so that they may start elsewhere.
//! - A *parked* session has released its host, and resumes later.
//! - A runner's `marks` are notes about its current start, such as that it is moving or parked.
//!
//! Cluster version 6 fixed bugs of the first release. Until an operator raises a cluster to that version, the old behaviour stays, so that
//! old and new nodes apply entries identically.

use std::sync::Arc;

use crate::command::VERSION_6;
use crate::end::{self, Next, version_5};
use crate::event::EventKind;
use crate::host::Fence;
use crate::id::ProjectName;
use crate::parking;
use crate::restart::{EARLIER_STARTS_MAX, LastStart, RESTART_BACKOFF, RESTART_LIMIT, Retry};
use crate::runner::{Exit, Lost, Marks, OnDisconnect, QUOTA_REACHED, RunnerRecord, RunnerState, Want};
use crate::session::owner;
use crate::time::Millis;
use crate::tx::Tx;

/// End reason of a runner that a reboot ended.
pub(crate) const HOST_REBOOTED: &str = "host_rebooted";

/// End reason of a runner that a fence ended.
pub(crate) const HOST_FENCED: &str = "host_fenced";

/// End reason of a runner that an operator declared dead.
pub(crate) const DECLARED_DEAD: &str = "declared_dead";

/// End reason of a runner whose host an operator removed by force (rule P18 in docs/protocol.md).
pub(crate) const LOST_WITH_HOST: &str = "lost_with_host";

/// Reason of a runner that was killed before it was placed.
pub(crate) const KILLED: &str = "killed";

/// End reason of a runner that exceeded its `--max-runtime`.
pub(crate) const MAX_RUNTIME: &str = "max_runtime";

/// End reason of a runner that was killed with `--force` while it was lost.
pub(crate) const CLOSED_WHILE_LOST: &str = "closed_while_lost";

/// How an epoch ends.
pub(crate) struct End {
    pub(crate) state: RunnerState,
    pub(crate) exit: Option<Exit>,
    pub(crate) reason: String,
    /// Whether its process tree is proven gone (rule P8).
    pub(crate) settled: bool,
}

/// Ends a live runner and records how. If [`end::decide`] restarts it, the runner is queued again now, or later by [`settle`] if some of
/// its processes may be left.
pub(crate) fn end_epoch(tx: &mut Tx<'_>, runner: RunnerRecord, mut ending: End) {
    owner::detect_failed_start(&runner, &mut ending);
    let mut next = end::decide(&runner, &ending, tx.now());
    // A session does not resume by itself once too many hosts have died under it.
    if !owner::record_end_and_may_resume(tx, &runner, &ending.reason) {
        (next, ending.reason) = (Next::Stays, owner::LOST_THREE_HOSTS.into());
    }
    if next == Next::GaveUp {
        (ending.state, ending.reason) = (RunnerState::Failed, RESTART_LIMIT.into());
    }
    let project = runner.project.clone();
    let parked = parking::mark_after(&runner, &ending).filter(|_| matches!(next, Next::Again { .. }));
    let runner = record_end(tx, runner, ending);
    // The `boot` mark says that the runner ran under an earlier boot of its host. It is needed only until the runner is settled.
    let boot = runner.marks.boot.filter(|_| !runner.settled);
    let marks = Marks { boot, moves: false, parked, ..runner.marks };
    let runner = RunnerRecord { restart_wanted: false, marks, ..runner };
    match next {
        Next::Stays | Next::GaveUp => tx.put_runner(runner),
        // Queue it before admitting others, so that it can take back the quota place that it has just freed.
        Next::Again { retry, why } if runner.settled => {
            requeue(tx, RunnerRecord { retry: Some(retry), ..runner }, &why);
        }
        Next::Again { retry, .. } => {
            tx.put_runner(RunnerRecord { retry: Some(retry), restart_wanted: true, ..runner });
        }
    }
    admit_waiting(tx, &project);
}

/// Marks an ended runner as settled, and restarts it if that was decided at its end (rules P8, P15).
pub(crate) fn settle(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let will_restart = runner.restart_wanted && tx.state().live_runner_named(&runner.name).is_none();
    let marks = Marks { boot: None, ..runner.marks };
    let now = tx.now();
    // The runner waits out the rest of its back-off; there is no wait if it is not restarted.
    let retry = runner.retry.clone().map(|retry| {
        let left_ms = if will_restart { retry.not_before.since(now) } else { 0 };
        retry.after(now, left_ms)
    });
    let runner = RunnerRecord { settled: true, restart_wanted: false, marks, retry, ..runner };
    tx.put_runner(runner.clone());
    if will_restart {
        requeue(tx, runner, LEFTOVERS_GONE);
    }
}

/// The reason of a start that had to wait for the last start's leftover processes to exit.
const LEFTOVERS_GONE: &str = "nothing of its last start is left";

/// Ends an epoch without a report from its host, because its end is proven or an operator has declared it (rules P8, P15). An epoch that
/// had already ended becomes settled.
pub(crate) fn close_epoch(tx: &mut Tx<'_>, runner: RunnerRecord, reason: &str) {
    if !tx.state().is_at(VERSION_6) {
        return version_5::close_epoch(tx, runner, reason);
    }
    if !runner.is_live() {
        return settle(tx, runner);
    }
    let exit = Some(Exit { reason: reason.to_owned(), ..Exit::default() });
    end_epoch(tx, runner, End { state: RunnerState::Failed, exit, reason: reason.to_owned(), settled: true });
}

/// Records the end, with its event.
pub(crate) fn record_end(tx: &mut Tx<'_>, mut runner: RunnerRecord, end: End) -> RunnerRecord {
    let has_leftovers = end.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty());
    runner.state = end.state;
    runner.exit = end.exit.map(Arc::new);
    runner.reason = end.reason;
    runner.lost = None;
    runner.admitted = false;
    if let Some(retry) = &mut runner.retry {
        retry.not_before = Millis(0);
    }
    runner.ended_at = Some(tx.now());
    runner.settled = end.settled && !has_leftovers;
    let kind = match end.state {
        RunnerState::Failed => EventKind::RunnerFailed,
        _ => EventKind::RunnerStopped,
    };
    tx.runner_event(kind, &runner, &runner.reason);
    tx.put_runner(runner.clone());
    runner
}

/// Makes an ended, settled runner pending again: same id, and a new epoch once it is placed. `why` is for the event.
pub(crate) fn requeue(tx: &mut Tx<'_>, runner: RunnerRecord, why: &str) {
    let runner = if tx.state().is_at(VERSION_6) { with_last_start(runner) } else { runner };
    // `spec.god` is an operator's reason for exempting the runner from quotas. It is empty for a normal runner.
    let admitted = !runner.spec.god.is_empty() || has_quota_place(tx, &runner.project);
    let queued = tx.next_place();
    let is_backing_off = runner.retry.as_ref().is_some_and(|retry| retry.not_before > Millis(0));
    let parked = runner.marks.parked;
    let reason = match (admitted, parked) {
        (false, _) => QUOTA_REACHED,
        (true, Some(parked)) => parked.reason.as_str(),
        (true, None) if is_backing_off => RESTART_BACKOFF,
        (true, None) => "",
    };
    let runner = RunnerRecord {
        admitted,
        queued,
        reason: reason.into(),
        restarts: runner.restarts.saturating_add(1),
        marks: Marks { parked, ..Marks::default() },
        ..unplaced(runner)
    };
    tx.runner_event(EventKind::RunnerRestarted, &runner, why);
    parking::emit_parked_events(tx, &runner);
    if !admitted {
        tx.runner_event(EventKind::RunnerQueued, &runner, QUOTA_REACHED);
    }
    tx.put_runner(runner);
}

/// Adds the start that has ended to the runner's history. The entry names the start's exit, and the host that keeps its output.
fn with_last_start(mut runner: RunnerRecord) -> RunnerRecord {
    let Some((epoch, host)) = runner.epoch.zip(runner.host) else { return runner };
    let mut exit = runner.exit.as_deref().cloned().unwrap_or_default();
    exit.leftovers.clear();
    // A host may add details to the reason: `program_missing: claude: …`.
    if runner.reason.starts_with(&exit.reason) {
        exit.reason.clone_from(&runner.reason);
    }
    let last = LastStart { epoch, host, exit: Arc::new(exit) };
    runner.retry = Some(Retry { last: Some(last.clone()), ..runner.retry.unwrap_or_default() });
    let surplus = (runner.earlier.len() + 1).saturating_sub(EARLIER_STARTS_MAX);
    runner.earlier.drain(..surplus);
    runner.earlier.push(last);
    runner
}

/// The runner as pending, with all data from its placement and start cleared.
pub(crate) fn unplaced(runner: RunnerRecord) -> RunnerRecord {
    RunnerRecord {
        state: RunnerState::Pending,
        lost: None,
        want: Want::Run,
        restart_wanted: false,
        epoch: None,
        host: None,
        on_disconnect: OnDisconnect::Keep,
        hold_ms: 0,
        rev: 0,
        pid: 0,
        fence: Fence::Unknown,
        exit: None,
        reason: String::new(),
        started_at: None,
        ended_at: None,
        settled: true,
        marks: Marks::default(),
        ..runner
    }
}

/// Whether one more runner of the project can be admitted.
pub(crate) fn has_quota_place(tx: &Tx<'_>, project: &ProjectName) -> bool {
    quota_places(tx, project) > 0
}

/// How many more runners of the project can be admitted.
pub(crate) fn quota_places(tx: &Tx<'_>, project: &ProjectName) -> u32 {
    let max = tx.state().project(project).map_or(0, |project| project.max_runners);
    max.saturating_sub(tx.state().admitted(project))
}

/// Gives the project's free quota places to its waiting runners, in queue order.
pub(crate) fn admit_waiting(tx: &mut Tx<'_>, project: &ProjectName) {
    while has_quota_place(tx, project) {
        let Some(runner) = tx.state().next_to_admit(project).cloned() else { return };
        tx.put_runner(RunnerRecord { admitted: true, reason: String::new(), ..runner });
    }
}

/// Marks a placed runner as lost (rule P15); an existing mark stays.
pub(crate) fn mark_lost(tx: &mut Tx<'_>, runner: RunnerRecord, lost: Lost) {
    if runner.state.is_placed() && runner.lost.is_none() {
        tx.runner_event(EventKind::RunnerLost, &runner, lost.as_str());
        tx.put_runner(RunnerRecord { lost: Some(lost), ..runner });
    }
}

/// Clears the lost mark.
pub(crate) fn clear_lost(tx: &mut Tx<'_>, runner: RunnerRecord) {
    if runner.lost.is_some() {
        tx.runner_event(EventKind::RunnerRecovered, &runner, "");
        tx.put_runner(RunnerRecord { lost: None, ..runner });
    }
}

/// What is to follow when a runner has stopped as asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterStop {
    /// It stays ended.
    End,
    /// It restarts, whatever ended it.
    Restart,
    /// It continues elsewhere, unless it ended on its own.
    Move,
}

/// Records a request to stop a placed runner.
pub(crate) fn ask_to_stop(tx: &mut Tx<'_>, runner: RunnerRecord, force: bool, after: AfterStop) {
    let want = match runner.want {
        Want::Stop { force: forced } => Want::Stop { force: forced || force },
        Want::Run => Want::Stop { force },
    };
    let wants_restart = after != AfterStop::End;
    let marks = Marks { moves: after == AfterStop::Move && tx.state().is_at(VERSION_6), ..runner.marks };
    if want == runner.want && wants_restart == runner.restart_wanted && marks == runner.marks {
        return;
    }
    let reason = match (after, force) {
        (AfterStop::Move, _) if marks.parked.is_some() => "park",
        (AfterStop::Restart | AfterStop::Move, _) => "restart",
        (AfterStop::End, false) if marks.overdue => MAX_RUNTIME,
        (AfterStop::End, true) => "kill --force",
        (AfterStop::End, false) => "kill",
    };
    tx.runner_event(EventKind::RunnerStopRequested, &runner, reason);
    let stop_request_id = tx.request_id.or(runner.stop_request_id);
    tx.put_runner(RunnerRecord { want, restart_wanted: wants_restart, stop_request_id, marks, ..runner });
}
