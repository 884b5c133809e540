//! A session is *parked* when it has to release its host: a runner of higher priority preempts it, memory runs short, or its budget is
//! spent. Its runner is then pending until that reason is gone. The scheduler and several commands use these rules.
//!
//! The program is stopped in an orderly way, so its host saves the conversation and files. A *turn* is one message and the agent's work on
//! it. An interrupted turn continues at the next start.

use serde::Serialize;

use crate::event::EventKind;
use crate::id::RunnerId;
use crate::lifecycle::{AfterStop, End, ask_to_stop};
use crate::runner::{Marks, RunnerRecord, RunnerState, Want};
use crate::session::of_runner;
use crate::spending::{Cost, blocking_budget, meter};
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// Reason of an end that the cluster asked for to park a session.
pub(crate) const PARKED: &str = "parked";
/// Reason of an end that a host chose because it ran short of memory.
pub(crate) const MEMORY_PRESSURE: &str = "memory_pressure";
/// Reason of an end by the kernel's OOM killer.
const OOM: &str = "oom";
/// A session is resumed after at most this many consecutive OOM kills. Beyond that it evidently needs more memory than it can get.
const OOM_KILLS_MAX: usize = 3;

/// A session counts as idle once this much time has passed since its last turn or input. Typed input shows as a new turn within this time.
pub const QUIET_MS: u64 = 3000;
/// A session that has returned from parking keeps its host this long, so that people get to use it.
pub const PROTECTED_MS: u64 = 5 * 60_000;

/// Why a session is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Reason {
    Preempted,
    Memory,
    Budget,
}

impl Reason {
    /// As written in the `reason` of a runner.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preempted => "preempted",
            Self::Memory => "memory",
            Self::Budget => "budget",
        }
    }
}

/// Set on a runner from the stop request until its next placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Parked {
    pub reason: Reason,
    /// The runner for which it was preempted.
    pub room_for: Option<RunnerId>,
    /// The cost of the model request that its budgets must cover before it is placed again.
    pub request: Cost,
}

/// When a placed runner may be parked to free its host for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// It may be parked now for any runner, because its model request of this cost waits for a budget anyway.
    Blocked(Cost),
    /// It may be parked now for a runner of higher priority.
    Idle,
    /// It may be parked for a runner of higher priority once its turn has ended.
    Busy,
}

impl Victim {
    /// Returns `None` for a runner that cannot be preempted, such as a plain command, a session that someone is attached to, or a task.
    /// A task is a session that ends after one turn anyway.
    #[must_use]
    pub fn of(state: &State, runner: &RunnerRecord, now: Millis) -> Option<Self> {
        let is_running = runner.state == RunnerState::Running && runner.want == Want::Run;
        let session = of_runner(state, runner).filter(|session| is_running && !session.summary.attached)?;
        let activity = session.shown_state(state);
        // The cost of the model request that a budget had too little left for, if any. A meter records what one start has spent.
        let refused = meter(state, session.id, runner.epoch?).and_then(|meter| meter.refused);
        let is_blocked = |request: &Cost| blocking_budget(state, runner, *request).is_some();
        if let Some(request) = refused.filter(|_| activity == "parked").filter(is_blocked) {
            return Some(Self::Blocked(request));
        }
        let is_protected = runner.retry.as_ref().is_some_and(|retry| {
            retry.last.as_ref().is_some_and(|last| last.exit.reason == PARKED)
                && now.since(retry.placed_at) < PROTECTED_MS
        });
        // `problem` means that the session cannot be saved at the moment, so it could not resume on another host.
        if session.summary.task || is_protected || !session.summary.problem.is_empty() {
            return None;
        }
        match activity {
            "idle" | "failed" if now.since(session.active_at) >= QUIET_MS => Some(Self::Idle),
            // "running" means that the program does not report its activity, and "lost" that the cluster cannot tell whether it runs.
            "running" | "lost" => None,
            _ => Some(Self::Busy),
        }
    }

    /// Whether a runner with `priority` may preempt `runner`, now or after its turn.
    #[must_use]
    pub fn yields_to(self, runner: &RunnerRecord, priority: i32) -> bool {
        matches!(self, Self::Blocked(_)) || runner.spec.priority < priority
    }
}

/// Whether the runner is parked for a budget that still does not cover its next request.
#[must_use]
pub fn waits_for_budget(state: &State, runner: &RunnerRecord) -> bool {
    runner.marks.parked.is_some_and(|parked| blocking_budget(state, runner, parked.request).is_some())
}

/// Human-readable reason why a runner is parked or being parked. It begins with the name of its [`Reason`].
#[must_use]
pub fn why(state: &State, runner: &RunnerRecord) -> Option<String> {
    let parked = runner.marks.parked.filter(|_| runner.is_live())?;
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
            None => "budget: it has room again, and waits for a host".into(),
        },
    })
}

/// Whether the previous start was ended for lack of memory.
#[must_use]
pub fn follows_lack_of_memory(runner: &RunnerRecord) -> bool {
    runner.earlier.last().is_some_and(|start| [MEMORY_PRESSURE, OOM].contains(&start.exit.reason.as_str()))
}

/// Marks a running session as parked, and asks its host to stop it.
pub(crate) fn park(tx: &mut Tx<'_>, runner: RunnerRecord, parked: Parked) {
    let marks = Marks { parked: Some(parked), ..runner.marks };
    let force = false;
    ask_to_stop(tx, RunnerRecord { marks, ..runner }, force, AfterStop::Move);
}

/// Whether this end parks the runner for memory. A plain command has no state to resume from.
pub(crate) fn is_for_memory(runner: &RunnerRecord, end: &End) -> bool {
    let oom_kills = runner.earlier.iter().rev().take_while(|start| start.exit.reason == OOM).count();
    runner.spec.session.as_ref().is_some_and(|session| session.agent != "command")
        && (end.reason == MEMORY_PRESSURE || (end.reason == OOM && oom_kills < OOM_KILLS_MAX))
}

/// The parking mark that a runner gets if it is queued again after this end.
pub(crate) fn mark_after(runner: &RunnerRecord, end: &End) -> Option<Parked> {
    let for_memory = Parked { reason: Reason::Memory, room_for: None, request: Cost::default() };
    runner.marks.parked.or_else(|| is_for_memory(runner, end).then_some(for_memory))
}

/// Emits the events of a runner that has just become pending, if it is parked.
pub(crate) fn emit_parked_events(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let Some(why) = why(tx.state(), runner) else { return };
    tx.runner_event(EventKind::RunnerParked, runner, &why);
    let session = of_runner(tx.state(), runner).filter(|session| session.summary.activity != "parked");
    if let Some(session) = session.cloned() {
        tx.session_event(EventKind::SessionParked, &session);
    }
}
