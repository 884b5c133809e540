//! A project's *setup*: the `.stratavore.yaml` that a *setup task* has proven, for tasks whose files have none (rule W6 in
//! docs/internals/protocol.md).
//!
//! [`advance`] runs at the end of every entry. It holds first tasks back, notices that a setup is needed, stores what a setup task has
//! proven, and releases the tasks. The leader only builds the setup task's launch, since that needs a coding agent's adapter.

mod cause;
mod need;
mod order;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

pub use self::order::{FailingTests, OriginKind, Repair, SetupOrder, SetupOrigin, SetupReport};
pub(crate) use self::waiting::{has_places_after_setup, lack_of_successor, release_all};
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::command::{Command, CommandHandler, PublishSession};
use crate::identity::role;
use crate::migration::OldRule;
use crate::session::result::Outcome;
use crate::session::{SandboxKind, Workspace};
use crate::{Millis, ProjectName, RunnerSpec, SessionRecord, State};

/// The feature of a host that runs setup tasks, and uses stored setups.
pub const SETUP_FEATURE: &str = "project-setup";
const TRIED_MAX: usize = 8;
const WARNINGS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ProjectSetup {
    pub stored: Option<Arc<StoredSetup>>,
    /// The newest setup task.
    pub task: Option<Uuid>,
    /// The task for which that was started, if it is automatic.
    pub cause: Option<Uuid>,
    /// Its end has yet to be taken in.
    pub is_running: bool,
    pub ended_at: Millis,
    /// Why the last setup for the project has proven nothing.
    pub failure: Option<Failure>,
    /// The task for whose person the leader has to start a setup.
    pub wanted_by: Option<Uuid>,
    /// How the sources have changed, according to the last task that has noticed.
    pub outdated: Vec<String>,
    /// The [`SetupOrigin::sources`] that have caused a setup, and will not cause another. The newest is last.
    pub tried: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct StoredSetup {
    pub text: String,
    pub files: BTreeMap<String, String>,
    /// The name of the task that has proven it.
    pub task: String,
    pub origin: SetupOrigin,
    pub has_tests: bool,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Failure {
    /// It names the setup task.
    pub reason: String,
    /// It has used the model, or was stopped. Any other failure costs nothing, so the next task tries again.
    pub is_final: bool,
    /// As in [`SetupOrigin`].
    pub sources: String,
}

impl ProjectSetup {
    fn add_tried(&mut self, sources: &str) {
        self.tried.retain(|known| known != sources);
        if self.tried.len() >= TRIED_MAX {
            self.tried.remove(0);
        }
        self.tried.push(sources.into());
    }
}

impl State {
    #[must_use]
    pub fn setup(&self, project: &ProjectName) -> Option<&ProjectSetup> {
        self.project(project)?.setup.as_deref()
    }

    /// Whether every node knows about setups.
    #[must_use]
    pub fn has_setups(&self) -> bool {
        !self.has_old_rule(OldRule::NoSetups)
    }

    /// The project's setup task, while its result may still come.
    #[must_use]
    pub fn running_setup(&self, project: &ProjectName) -> Option<&SessionRecord> {
        let task = self.session(self.setup(project).filter(|setup| setup.is_running)?.task?)?;
        let is_open = task.owning_runner(self).is_some()
            || task.is_being_stored(self)
            || task.recovery_time(self).is_some();
        (is_open && !task.deleted && task.spec.setup_order().is_some()).then_some(task)
    }

    /// The setup that a run gets if its files have none. A model may have written it, so it runs only in a sandbox with a tree of its own.
    #[must_use]
    pub fn stored_setup_for(&self, project: &ProjectName, spec: &RunnerSpec) -> Option<&StoredSetup> {
        let session = spec.session.as_deref()?;
        let is_confined = spec.isolation.is_sandboxed() && session.sandbox == SandboxKind::Sealed;
        let has_project_files = session.workspace != Workspace::Scratch || spec.is_helper();
        self.setup(project)?.stored.as_deref().filter(|_| is_confined && has_project_files)
    }
}

impl RunnerSpec {
    #[must_use]
    pub fn setup_order(&self) -> Option<&SetupOrder> {
        self.session.as_ref()?.setup.as_deref()
    }
}

impl SessionRecord {
    #[must_use]
    pub fn setup_report(&self) -> Option<&SetupReport> {
        self.spec.setup_order()?;
        self.summary.report.as_ref()?.setup.as_deref()
    }
}

/// Gives a resume or a fork what its source had, and refuses a setup task that cannot be one.
pub(crate) fn complete(state: &State, spec: &mut RunnerSpec) -> Result<(), Rejected> {
    let (is_sandboxed, is_from_runner) = (spec.isolation.is_sandboxed(), spec.parent.is_some());
    let Some(session) = spec.session.as_deref_mut() else { return Ok(()) };
    if let Some(source) = session.source(state) {
        session.setup = None;
        session.uses_setup = source.spec.session.as_ref().is_some_and(|own| own.uses_setup);
    }
    session.uses_setup &= is_sandboxed && session.setup.is_none();
    if !state.has_setups() || is_from_runner {
        (session.setup, session.uses_setup) = (None, false);
    }
    let Some(order) = &session.setup else { return Ok(()) };
    if !is_sandboxed {
        let message = "a setup is proved in fresh sandboxes, and this one would have none";
        return Err(Rejected::bad_argument("isolation", message, "use --isolation sandbox or container"));
    }
    order.check()
}

/// Draws the consequences of what the entry has done to sessions.
pub(crate) fn advance(tx: &mut Tx<'_>) {
    if !tx.state().has_setups() {
        return;
    }
    for id in BTreeSet::from_iter(tx.changed_sessions()) {
        let Some(session) = tx.state().session(id) else { continue };
        let is_newest = tx.state().setup(&session.project).is_some_and(|setup| setup.task == Some(id));
        let is_new = session.spec.setup_order().is_some() && session.created_at == tx.now();
        let project = session.project.clone();
        if is_newest {
            conclude(tx, &project);
        } else if is_new && session.owning_runner(tx.state()).is_some() {
            begin(tx, &project, id);
        } else {
            need::notice_change(tx, id);
            waiting::update(tx, id);
        }
    }
}

pub(crate) fn change(tx: &mut Tx<'_>, project: &ProjectName, edit: impl FnOnce(&mut ProjectSetup)) {
    let Some(mut row) = tx.state().project(project).cloned() else { return };
    let before = row.setup.clone().unwrap_or_default();
    let setup = row.setup.get_or_insert_default();
    edit(setup);
    if *setup != before {
        tx.put(row.into());
    }
}

fn begin(tx: &mut Tx<'_>, project: &ProjectName, task: Uuid) {
    conclude(tx, project);
    let is_answer = tx.state().session(task).is_some_and(is_automatic);
    change(tx, project, |setup| {
        setup.cause = setup.wanted_by.take().filter(|_| is_answer);
        (setup.task, setup.is_running) = (Some(task), true);
    });
    waiting::update_all(tx, project);
}

/// Takes in the end of the project's setup task, if it has ended.
pub(crate) fn conclude(tx: &mut Tx<'_>, project: &ProjectName) {
    let state = tx.state();
    let Some(setup) = state.setup(project).filter(|setup| setup.is_running) else { return };
    if state.running_setup(project).is_some() {
        return;
    }
    let task = setup.task.and_then(|id| state.session(id)).cloned();
    let ending = task.as_ref().map_or(Ending::Private, |task| Ending::of(state, task));
    let follows_repository = state.project(project).is_some_and(|row| row.repository.is_some());
    // The waiting tasks go on after a setup that was meant for them. After any other, they get their own.
    let lack = match (&ending, &task) {
        (Ending::Failed(failure), Some(task)) if failure.is_final || is_automatic(task) => {
            Some(failure.reason.clone())
        }
        (Ending::Private, Some(task)) if is_automatic(task) => {
            Some(format!("{} has stored no setup for the project", task.name))
        }
        _ => None,
    };
    let now = tx.now();
    change(tx, project, |setup| {
        (setup.is_running, setup.ended_at) = (false, now);
        match ending {
            Ending::Proven(stored) => {
                // A base branch has one history, so earlier sources can only return as a real change.
                if follows_repository {
                    setup.tried.clear();
                }
                (setup.stored, setup.failure) = (Some(stored.into()), None);
                setup.outdated.clear();
            }
            Ending::Failed(failure) => setup.failure = Some(failure),
            Ending::Private => {}
        }
    });
    release_all(tx, project, lack.as_deref());
    if let Some(task) = task {
        offer(tx, &task);
    }
}

fn is_automatic(task: &SessionRecord) -> bool {
    task.spec.setup_order().is_some_and(|order| order.is_automatic)
}

/// What the end of a setup task means for its project.
enum Ending {
    Proven(StoredSetup),
    Failed(Failure),
    /// Its file is only an offer: the repository has a committed one, or its files do not stand for the project.
    Private,
}

impl Ending {
    fn of(state: &State, task: &SessionRecord) -> Self {
        let origin = task.summary.setup_origin.as_deref().cloned().unwrap_or_default();
        let report = task.setup_report();
        let had_file =
            report.map_or(origin.kind == OriginKind::Committed, |report| report.had_committed_file);
        if had_file || !need::stands_for_project(state, task, &origin) {
            return Self::Private;
        }
        let name = &task.name;
        if let Some(report) = report.filter(|report| report.is_proven()) {
            let warnings = report.notes.iter().filter_map(|note| note.strip_prefix("warning: "));
            return Self::Proven(StoredSetup {
                text: report.text.clone(),
                files: report.files.clone(),
                task: name.to_string(),
                origin: SetupOrigin { outdated: Vec::new(), ..origin },
                has_tests: report.has_tests,
                warnings: warnings.take(WARNINGS_MAX).map(crate::limits::truncate_text).collect(),
            });
        }
        let result = task.result(state);
        let was_stopped = result.as_ref().is_some_and(|result| result.outcome == Outcome::Stopped);
        let of_host = report.filter(|_| !was_stopped).map(|report| report.failure.clone());
        let why =
            of_host.or_else(|| result?.reason).unwrap_or_else(|| "its host has reported no result".into());
        Self::Failed(Failure {
            reason: format!("{name} could not set the project up: {why}"),
            is_final: was_stopped || task.summary.tokens() > 0,
            sources: origin.sources,
        })
    }
}

/// Asks for a pull request with the proven file, if the task's person still may.
fn offer(tx: &mut Tx<'_>, task: &SessionRecord) {
    let state = tx.state();
    let is_wanted = task.spec.setup_order().is_some_and(|order| order.offers_pull)
        && task.setup_report().is_some_and(|report| report.is_proven() && report.changes_file)
        && task.result(state).is_some_and(|result| result.outcome.is_success());
    let publish = PublishSession::new(task.id);
    if is_wanted && role::check(state, task.person(state), &Command::PublishSession(publish.clone())).is_ok()
    {
        // After a refusal, the task waits for review like any other with changes.
        tx.all_or_nothing(|tx| publish.apply(tx)).ok();
    }
}
