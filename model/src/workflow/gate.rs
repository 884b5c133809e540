//! Holds a successor back, releases it, skips it, and launches it again when the failure is mended.
//!
//! A held runner is pending, and has no place in its project's quota or in any queue.

use uuid::Uuid;

use super::{Handed, Progress};
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{Command, Launch};
use crate::event::EventKind;
use crate::id::RunnerId;
use crate::identity::role;
use crate::limits::truncate_text;
use crate::runner::lifecycle::{EpochEnd, admit_waiting, record_end};
use crate::runner::{QUOTA_REACHED, RunDetails, RunnerRecord, RunnerSpec, RunnerState};
use crate::session::{SessionRecord, SessionState};
use crate::state::{State, canonical};

/// What a held session's predecessors mean for it.
enum Verdict {
    Wait(String),
    Skip(String),
    Start(Vec<Handed>),
}

fn verdict(state: &State, session: &SessionRecord, spec: &RunnerSpec) -> Verdict {
    let (mut awaited, mut handed) = (Vec::new(), Vec::new());
    for predecessor in session.predecessors() {
        match predecessor.progress(state) {
            Progress::Failed(cause) => return Verdict::Skip(cause),
            Progress::Open(remark) => awaited.push(format!("{}{remark}", predecessor.name)),
            // The launch has checked this, but a resume can have changed it (rule W3).
            Progress::Succeeded(done, _)
                if (done.spec.isolation.is_sandboxed() && !spec.isolation.is_sandboxed())
                    || (done.spec.is_guarded() && !spec.is_guarded()) =>
            {
                return Verdict::Skip(format!(
                    "{} has become more confined than {}; launch that again",
                    done.name, session.name
                ));
            }
            Progress::Succeeded(done, checkpoint) => handed.extend(done.resume_point.map(|point| Handed {
                session: done.id,
                epoch: point.epoch,
                accepted_despite: done.result(state).and_then(|result| result.reason),
                checkpoint,
            })),
        }
    }
    if awaited.is_empty() {
        Verdict::Start(handed)
    } else {
        Verdict::Wait(truncate_text(&format!("waits for {}", awaited.join(", "))))
    }
}

/// Whether the runners of a launch are held. Refuses to resume a session that would only be skipped again.
pub(crate) fn check_launch(state: &State, spec: &RunnerSpec, no_queue: bool) -> Result<bool, Rejected> {
    let Some(own) = spec.session.as_deref().filter(|own| own.has_predecessors) else { return Ok(false) };
    let Some(resumed) = own.source(state).filter(|_| own.resumes) else { return Ok(true) };
    let refusal = |why: String| {
        let (why, next) = why.split_once("; ").unwrap_or((&why, "wait for that"));
        Err(Rejected::new(Code::SessionOwned, format!("session {} cannot start: {why}", resumed.name), next))
    };
    match resumed.is_held().then(|| verdict(state, resumed, spec)) {
        Some(Verdict::Skip(cause)) => refusal(cause),
        Some(Verdict::Wait(what)) if no_queue => refusal(format!("it {what}")),
        verdict => Ok(verdict.is_some()),
    }
}

/// Returns whether the session's own outcome has changed.
pub(super) fn update(tx: &mut Tx<'_>, id: Uuid) -> bool {
    let state = tx.state();
    let Some(session) = state.session(id).filter(|session| session.is_held() && !session.deleted) else {
        return false;
    };
    let is_skipped = session.step.as_ref().is_some_and(|step| !step.skipped_because.is_empty());
    let owner = session.owning_runner(state).cloned();
    if owner.as_ref().map_or(!is_skipped, |owner| owner.state != RunnerState::Pending) {
        // A person has stopped it, and only a person starts it again.
        return false;
    }
    let (verdict, session) = (verdict(state, session, &session.spec), session.clone());
    match (verdict, owner) {
        (Verdict::Skip(cause), owner) => skip(tx, session, owner, cause),
        (_, None) => relaunch(tx, session),
        (Verdict::Wait(reason), Some(owner)) => {
            hold(tx, owner, reason);
            set_skipped(tx, session, String::new())
        }
        (Verdict::Start(handed), Some(owner)) => {
            release(tx, session, owner, handed);
            is_skipped
        }
    }
}

/// `restart` has put the runner into the queue, so this also takes it out.
fn hold(tx: &mut Tx<'_>, runner: RunnerRecord, reason: String) {
    if runner.run_details.awaits_predecessors && runner.reason == reason {
        return;
    }
    let (project, run_details) =
        (runner.project.clone(), RunDetails { awaits_predecessors: true, ..runner.run_details });
    if !runner.run_details.awaits_predecessors || runner.reason.is_empty() {
        tx.emit_runner_event(EventKind::RunnerQueued, &runner, &reason);
    }
    tx.put_runner(RunnerRecord { admitted: false, run_details, reason, ..runner });
    admit_waiting(tx, &project);
}

fn release(tx: &mut Tx<'_>, mut session: SessionRecord, runner: RunnerRecord, handed: Vec<Handed>) {
    let predecessors = session.step.iter_mut().flat_map(|step| &mut step.after);
    predecessors.zip(handed).for_each(|(predecessor, handed)| predecessor.handed = Some(handed));
    session.task.lacks_setup = crate::setup::lack_of_successor(tx.state(), &session);
    tx.put(session.clone().into());
    set_skipped(tx, session, String::new());
    let admitted = runner.admitted || !runner.spec.exemption.is_empty();
    let runner = RunnerRecord {
        admitted,
        reason: if admitted { "" } else { QUOTA_REACHED }.into(),
        run_details: RunDetails { awaits_predecessors: false, ..runner.run_details },
        ..runner
    };
    let project = runner.project.clone();
    tx.emit_runner_event(EventKind::RunnerQueued, &runner, "its predecessors have succeeded");
    tx.put_runner(runner);
    admit_waiting(tx, &project);
}

fn skip(tx: &mut Tx<'_>, session: SessionRecord, owner: Option<RunnerRecord>, cause: String) -> bool {
    if let Some(owner) = owner {
        let end = EpochEnd {
            state: RunnerState::Failed,
            exit: None,
            reason: format!("skipped: {cause}"),
            settled: true,
        };
        let ended = record_end(tx, RunnerRecord { run_details: RunDetails::default(), ..owner }, end);
        admit_waiting(tx, &ended.project);
        set_skipped(tx, session, cause);
        return true;
    }
    set_skipped(tx, session, cause)
}

/// The summary shows it, since that outlasts the runner's row. Returns whether it is news.
fn set_skipped(tx: &mut Tx<'_>, mut session: SessionRecord, cause: String) -> bool {
    let Some(step) = session.step.as_deref_mut().filter(|step| step.skipped_because != cause) else {
        return false;
    };
    (session.summary.activity, session.summary.detail) = match cause.as_str() {
        "" => Default::default(),
        cause => (SessionState::Failed.as_str().into(), format!("skipped: {cause}")),
    };
    step.skipped_because = cause;
    tx.put(session.into());
    true
}

/// Resumes a skipped session for its person, who must still be allowed to.
fn relaunch(tx: &mut Tx<'_>, session: SessionRecord) -> bool {
    let (mut spec, person) = ((*session.spec).clone(), session.person(tx.state()).clone());
    if let Some(own) = &mut spec.session {
        own.resumes = true;
        // The first message still waits in its mailbox.
        own.run = crate::RunOrders {
            action: own.run.action.take(),
            busy_host: own.run.busy_host,
            ..Default::default()
        };
    }
    let hash = canonical::hash(&(session.id, session.runner, tx.epoch()));
    let ids = vec![RunnerId::from_random(std::array::from_fn(|at| hash[at]))];
    let launch = Launch { project: session.project.clone(), ids, name: None, spec, no_queue: false };
    let allowed = role::check(tx.state(), &person, &Command::Launch(launch.clone()));
    match allowed.and_then(|()| tx.all_or_nothing(|tx| launch.apply_for(tx, &person))) {
        Ok(_) => {
            update(tx, session.id);
            true
        }
        // The code, because nodes of different releases may word the message differently.
        Err(refusal) => {
            let cause = format!(
                "{0} could not be launched again ({1}); `stratavore resume {0}` continues the rest",
                session.name, refusal.code
            );
            set_skipped(tx, session, cause)
        }
    }
}
