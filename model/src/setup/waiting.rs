//! Holds first tasks back until their project's setup has ended. Like a successor, a held runner has no place in its project's quota,
//! so it cannot keep the setup task from starting.

use uuid::Uuid;

use super::change;
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::runner::lifecycle::admit_waiting;
use crate::runner::{QUOTA_REACHED, RunDetails};
use crate::{ProjectName, RunnerRecord, RunnerSpec, RunnerState, SessionRecord, State};

impl SessionRecord {
    /// Its runner, if that has yet to begin, and relies on the project's setup.
    fn runner_before_setup<'a>(&self, state: &'a State) -> Option<&'a RunnerRecord> {
        let session = self.spec.session.as_deref()?;
        let is_due = session.uses_setup
            && !session.has_predecessors
            && self.resume_point.is_none()
            && self.task.lacks_setup.is_none();
        self.owning_runner(state).filter(|runner| is_due && runner.state == RunnerState::Pending)
    }

    #[must_use]
    pub fn awaits_setup(&self, state: &State) -> bool {
        self.runner_before_setup(state).is_some_and(|runner| runner.run_details.awaits_predecessors)
    }
}

/// What the project's setup means for a task that has yet to begin.
enum Verdict {
    Wait(String),
    /// With the reason why it has no setup, if so.
    Start(Option<String>),
}

/// `lack` says why the setup that the task has waited for has left nothing.
fn verdict(state: &State, task: &SessionRecord, lack: Option<&str>) -> Verdict {
    let setup = state.setup(&task.project);
    if setup.is_some_and(|setup| setup.stored.is_some()) {
        return Verdict::Start(None);
    }
    if let Some(lack) = lack {
        return Verdict::Start(Some(lack.into()));
    }
    if let Some(running) = setup.filter(|setup| setup.is_running).and_then(|setup| state.session(setup.task?))
    {
        return Verdict::Wait(format!("waits for {}, which sets the project up", running.name));
    }
    let is_wanted = setup.is_some_and(|setup| setup.wanted_by.is_some());
    match setup.and_then(|setup| setup.failure.as_ref()) {
        Some(failure) if failure.is_final && !is_wanted => Verdict::Start(Some(failure.reason.clone())),
        _ if is_wanted || task.can_cause_setup(state) => {
            Verdict::Wait("waits for the project's setup".into())
        }
        _ => Verdict::Start(Some(
            "the project has no setup, and none is made from another agent's files".into(),
        )),
    }
}

/// Whether `count` new tasks would wait for the running setup anyway, and have quota places once it has ended. They need no free place now.
pub(crate) fn has_places_after_setup(
    state: &State,
    project: &ProjectName,
    spec: &RunnerSpec,
    count: usize,
) -> bool {
    let uses_setup = spec.session.as_ref().is_some_and(|own| own.uses_setup && !own.resumes);
    let is_first = state.setup(project).is_some_and(|setup| setup.stored.is_none());
    let Some(running) = state.running_setup(project).filter(|_| uses_setup && is_first) else { return false };
    let of_setup = running.owning_runner(state).is_some_and(|runner| runner.admitted);
    let waiting = state.owned_sessions().filter(|task| task.project == *project && task.awaits_setup(state));
    let wanted = state.admitted_runner_count(project) as usize + waiting.count() + count;
    state.project(project).is_some_and(|row| wanted <= row.max_runners as usize + usize::from(of_setup))
}

/// Why a successor that is released has no setup. It has the files of its predecessors, and so their reason.
pub(crate) fn lack_of_successor(state: &State, task: &SessionRecord) -> Option<String> {
    if state.setup(&task.project)?.stored.is_some() {
        return None;
    }
    task.handed().find_map(|handed| state.session(handed.session)?.task.lacks_setup.clone())
}

pub(super) fn update(tx: &mut Tx<'_>, id: Uuid) {
    if let Some(project) = apply_verdict(tx, id, None) {
        admit_waiting(tx, &project);
    }
}

pub(super) fn update_all(tx: &mut Tx<'_>, project: &ProjectName) {
    release_all(tx, project, None);
}

/// Judges the project's waiting tasks again. With a `lack`, all of them start.
pub(crate) fn release_all(tx: &mut Tx<'_>, project: &ProjectName, lack: Option<&str>) {
    let state = tx.state();
    let waiting = state.owned_sessions().filter(|task| task.project == *project && task.awaits_setup(state));
    for id in Vec::from_iter(waiting.map(|task| task.id)) {
        apply_verdict(tx, id, lack);
    }
    admit_waiting(tx, project);
}

/// Returns the task's project if its queue has changed.
fn apply_verdict(tx: &mut Tx<'_>, id: Uuid, lack: Option<&str>) -> Option<ProjectName> {
    let state = tx.state();
    let task = state.session(id)?;
    let runner = task.runner_before_setup(state)?.clone();
    let (project, was_held) = (runner.project.clone(), runner.run_details.awaits_predecessors);
    match verdict(state, task, lack) {
        Verdict::Wait(reason) => {
            if task.can_cause_setup(state) {
                change(tx, &project, |setup| {
                    if !setup.is_running {
                        setup.wanted_by.get_or_insert(id);
                    }
                });
            }
            if was_held && runner.reason == reason {
                return None;
            }
            if !was_held {
                tx.emit_runner_event(EventKind::RunnerQueued, &runner, &reason);
            }
            let run_details = RunDetails { awaits_predecessors: true, ..runner.run_details };
            tx.put_runner(RunnerRecord { admitted: false, run_details, reason, ..runner });
        }
        Verdict::Start(lack) => {
            if lack.is_some() {
                let mut task = task.clone();
                task.task.lacks_setup = lack;
                tx.put(task.into());
            }
            if !was_held {
                return None;
            }
            let admitted = !runner.spec.exemption.is_empty();
            let reason = if admitted { "" } else { QUOTA_REACHED }.into();
            let run_details = RunDetails { awaits_predecessors: false, ..runner.run_details };
            tx.emit_runner_event(EventKind::RunnerQueued, &runner, "the project's setup has ended");
            tx.put_runner(RunnerRecord { admitted, run_details, reason, ..runner });
        }
    }
    Some(project)
}
