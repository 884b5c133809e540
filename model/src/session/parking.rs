//! The rules for parking sessions, which the scheduler and several commands use.
//!
//! A session is *parked* when it has to release its host: a runner of higher priority preempts it, memory runs short, or its
//! budget is spent. The session's runner then waits in the queue, in the state `pending`, until it can be placed on a host again.
//!
//! The coding agent is stopped in an orderly way, so that the host can save the conversation and files. An interrupted turn
//! continues when the runner starts again.
//!
//! In a runner's record, `run_details.parked` holds the [`Parked`] mark, and `earlier` lists the runner's earlier starts, the
//! newest last.

use serde::Serialize;

use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::id::RunnerId;
use crate::runner::lifecycle::{AfterStop, EpochEnd, ask_to_stop};
use crate::runner::{RunDetails, RunnerRecord, RunnerState, Want};
use crate::session::{SessionState, session_of_runner};
use crate::spending::{Cost, blocking_budget, find_meter};
use crate::state::State;
use crate::time::Millis;

/// The exit reason of a runner that the cluster stopped in order to park its session.
pub(crate) const PARKED: &str = "parked";
/// The exit reason of a runner that was stopped because its host ran short of memory.
pub(crate) const MEMORY_PRESSURE: &str = "memory_pressure";
/// The exit reason of a runner that the kernel's OOM killer ended.
const OOM: &str = "oom";
/// The most consecutive OOM kills that a session survives by being parked and resumed. A session that is killed more often
/// evidently needs more memory than it can get.
const OOM_KILLS_MAX: usize = 3;

/// A session counts as idle only once this much time has passed since its last turn or input. The delay gives a message that was
/// just typed the time to start a turn.
pub const QUIET_MS: u64 = 3000;
/// A session that has returned from parking is protected from preemption for this long, so that people get to use it.
pub const PROTECTED_MS: u64 = 5 * 60_000;

/// Why a session is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Reason {
    Preempted,
    Memory,
    Budget,
}

impl Reason {
    /// The name of the reason, as it is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preempted => "preempted",
            Self::Memory => "memory",
            Self::Budget => "budget",
        }
    }
}

/// Marks a runner as parked, from the request to stop it until it is placed on a host again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Parked {
    pub reason: Reason,
    /// The other runner for which this one had to make room, if it was preempted.
    pub room_for: Option<RunnerId>,
    /// The cost of the session's next request to a language model. The runner is not placed again until its budgets cover this
    /// cost.
    pub request: Cost,
}

/// Says how soon, and for whom, the scheduler is allowed to park a runner in order to free its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preemptibility {
    /// The runner cannot work anyway, because a budget does not cover its next model request. So it can be parked now for a
    /// runner of any priority. The value is the cost of that request.
    OutOfBudget(Cost),
    /// The runner can be parked now for a runner of higher priority.
    Idle,
    /// Once its turn has ended, the runner can be parked for a runner of higher priority.
    Busy,
}

impl Preemptibility {
    /// Classifies `runner`. Returns `None` if it cannot be preempted, for example because it has no session, someone is attached
    /// to its terminal, or its session is a task, which ends after one turn anyway.
    #[must_use]
    pub fn of(state: &State, runner: &RunnerRecord, now: Millis) -> Option<Self> {
        let is_running =
            runner.state == RunnerState::Running && runner.want == Want::Run && !runner.run_details.is_paused;
        let session =
            session_of_runner(state, runner).filter(|session| is_running && !session.summary.attached)?;
        let shown_state = session.shown_state(state);
        // `refused` is the cost of a model request that the host has held back for lack of budget.
        let refused_cost = find_meter(state, session.id, runner.epoch?).and_then(|meter| meter.refused);
        let is_blocked = |request: &Cost| blocking_budget(state, runner, *request).is_some();
        // Users see "parked" not only for a session in the queue, but also for one that keeps its host while such a request is
        // held back. This runner is still running, so here "parked" means the latter.
        if let Some(request) = refused_cost.filter(|_| shown_state == SessionState::Parked).filter(is_blocked)
        {
            return Some(Self::OutOfBudget(request));
        }
        // See `PROTECTED_MS`. `retry.last` is the runner's previous start, and `retry.placed_at` is when it got its current host.
        let is_protected = runner.retry.as_ref().is_some_and(|retry| {
            retry.last.as_ref().is_some_and(|last| last.exit.reason == PARKED)
                && now.since(retry.placed_at) < PROTECTED_MS
        });
        // A session with unsaved work could not resume on another host.
        if session.summary.task || is_protected || session.summary.has_unsaved_work() {
            return None;
        }
        match shown_state {
            SessionState::Idle | SessionState::Failed if now.since(session.active_at) >= QUIET_MS => {
                Some(Self::Idle)
            }
            // "running" means that the coding agent does not report its activity.
            SessionState::Running | SessionState::Lost => None,
            _ => Some(Self::Busy),
        }
    }

    /// Whether another runner, which has `priority`, is allowed to preempt `runner` now or after the current turn. `self` must be
    /// the preemptibility of `runner`.
    #[must_use]
    pub fn yields_to(self, runner: &RunnerRecord, priority: i32) -> bool {
        matches!(self, Self::OutOfBudget(_)) || runner.spec.priority < priority
    }
}

/// Whether the runner is parked for a budget that still does not cover its next request.
#[must_use]
pub fn waits_for_budget(state: &State, runner: &RunnerRecord) -> bool {
    runner.run_details.parked.is_some_and(|parked| blocking_budget(state, runner, parked.request).is_some())
}

/// Human-readable reason why a runner is parked or being parked. It begins with the name of its [`Reason`].
#[must_use]
pub fn describe_reason(state: &State, runner: &RunnerRecord) -> Option<String> {
    let parked = runner.run_details.parked.filter(|_| runner.is_live())?;
    Some(match parked.reason {
        Reason::Preempted => match parked.room_for.and_then(|id| state.runner(id)) {
            Some(other) => format!("preempted for {}", other.name),
            None => "preempted".into(),
        },
        Reason::Memory => {
            let host = runner.earlier.last().and_then(|start| state.host(start.host));
            format!("memory ran short on {}", host.map_or("its host", |host| host.name.as_str()))
        }
        Reason::Budget => match blocking_budget(state, runner, parked.request) {
            Some(budget) => format!("budget: {budget} does not cover the next request"),
            // The budget is sufficient again, so the runner now waits only for a host.
            None => "budget: covers the next request again; waiting for a host".into(),
        },
    })
}

/// Whether the runner's previous start was ended for lack of memory.
#[must_use]
pub fn follows_lack_of_memory(runner: &RunnerRecord) -> bool {
    runner.earlier.last().is_some_and(|start| [MEMORY_PRESSURE, OOM].contains(&start.exit.reason.as_str()))
}

/// Marks a running session as parked, and asks its host to stop it. `AfterStop::Move` puts the stopped runner back in the queue.
pub(crate) fn park(tx: &mut Tx<'_>, runner: RunnerRecord, parked: Parked) {
    let run_details = RunDetails { parked: Some(parked), ..runner.run_details };
    let force = false;
    ask_to_stop(tx, RunnerRecord { run_details, ..runner }, force, AfterStop::Move);
}

/// Whether `runner` is to be parked for lack of memory, given that its current start ends as `end` describes. A session whose
/// `agent` is "command" runs a plain command instead of a coding agent. Such a session is not parked, because it has no
/// conversation to resume.
pub(crate) fn is_parked_for_memory(runner: &RunnerRecord, end: &EpochEnd) -> bool {
    let oom_kills = runner.earlier.iter().rev().take_while(|start| start.exit.reason == OOM).count();
    runner.spec.session.as_ref().is_some_and(|session| session.agent != "command")
        && (end.reason == MEMORY_PRESSURE || (end.reason == OOM && oom_kills < OOM_KILLS_MAX))
}

/// The [`Parked`] mark, if any, that a runner gets if it ends with `end` and is queued again.
pub(crate) fn parked_mark_after(runner: &RunnerRecord, end: &EpochEnd) -> Option<Parked> {
    let for_memory = Parked { reason: Reason::Memory, room_for: None, request: Cost::default() };
    runner.run_details.parked.or_else(|| is_parked_for_memory(runner, end).then_some(for_memory))
}

/// Emits the parking events for a runner that has just become pending. Does nothing if the runner is not parked.
pub(crate) fn emit_parked_events(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let Some(description) = describe_reason(tx.state(), runner) else { return };
    tx.emit_runner_event(EventKind::RunnerParked, runner, &description);
    // A host that holds back a model request for lack of budget reports the session's activity as "parked". If it has done so,
    // that report has already emitted the session's event.
    let session = session_of_runner(tx.state(), runner)
        .filter(|session| session.summary.state() != SessionState::Parked);
    if let Some(session) = session.cloned() {
        tx.emit_session_event(EventKind::SessionParked, &session);
    }
}
