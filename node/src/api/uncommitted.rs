//! Refuses a new pull request that would have a person's uncommitted work, unless the request consents to that. No diff of a task shows
//! what its first files had, and nobody looks at the branch before it is pushed.

use std::collections::BTreeSet;

use stratavore_model::workflow::{self, Task};
use stratavore_model::{ProjectName, Rejected, RunnerSpec, SessionRecord, State};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::{id, runner};
use crate::error::ApiError;

const NAMES_MAX: usize = 8;

/// First files that can have uncommitted work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// Those of an upload or a session, in this scope of the store. `task` names the work in messages.
    Stored { scope: String, project: ProjectName, task: String },
    /// A host will copy this directory.
    Directory(String),
}

/// Follows a task back to the files with which its work began. It stops at a task with a pull request, which has had the consent.
struct Search<'a> {
    state: &'a State,
    /// The tasks that are launched together, and so have no sessions yet.
    launched: &'a [Task],
    seen_tasks: BTreeSet<usize>,
    open_sessions: Vec<&'a SessionRecord>,
    sources: BTreeSet<Source>,
}

impl<'a> Search<'a> {
    fn new(state: &'a State, launched: &'a [Task]) -> Self {
        Self {
            state,
            launched,
            seen_tasks: BTreeSet::new(),
            open_sessions: Vec::new(),
            sources: BTreeSet::new(),
        }
    }

    fn add_task(&mut self, index: usize) {
        if !self.seen_tasks.insert(index) {
            return;
        }
        let launched = self.launched;
        let task = &launched[index];
        if task.after.is_empty() {
            let name = task.name.as_ref().map_or("the task", |name| name.as_str());
            self.add_launch(&task.project, name, &task.spec);
        }
        for name in &task.after {
            let has_name = |other: &Task| {
                other.project == task.project && other.name.as_ref().is_some_and(|own| own.as_str() == name)
            };
            match launched.iter().position(has_name) {
                Some(other) if launched[other].spec.publishing().is_some() => {}
                Some(other) => self.add_task(other),
                // Apply refuses a name that it does not find.
                None => self.open_sessions.extend(workflow::resolve(self.state, &task.project, name).ok()),
            }
        }
    }

    /// `spec` does not have its project's defaults yet.
    fn add_launch(&mut self, project: &ProjectName, name: &str, spec: &RunnerSpec) {
        let Some(record) = self.state.project(project) else { return };
        let session = spec.session.as_deref();
        if let Some(resumed) = session.filter(|session| session.resumes) {
            self.open_sessions.extend(self.state.session(resumed.id));
        } else if let Some(origin) = session.and_then(|session| session.origin.as_ref()) {
            match self.row_of(&origin.scope) {
                Some(forked) => self.open_sessions.push(forked),
                None => self.add_stored(origin.scope.clone(), project, name),
            }
        } else if record.repository_for(spec).is_none() && !starts_empty(spec) {
            let directory = if spec.workdir.is_empty() { &record.path } else { &spec.workdir };
            self.sources.insert(Source::Directory(directory.clone()));
        }
    }

    fn add_session(&mut self, row: &'a SessionRecord) {
        if row.spec.publishing().is_some() || row.attempt().is_some_and(|attempt| attempt.publishes) {
            return;
        }
        let Some(spec) = row.spec.session.as_deref() else { return };
        let own_scope = row.id.to_string();
        let name = row.name.as_str();
        if !row.predecessors().is_empty() {
            for predecessor in row.predecessors() {
                let sessions = predecessor.sessions(self.state);
                // It was deleted, but its successor still has its first files.
                if sessions.is_empty() {
                    self.add_stored(own_scope.clone(), &row.project, name);
                }
                // All attempts at a task begin alike.
                self.open_sessions.extend(sessions.first());
            }
        } else if let Some(forked) = spec.origin.as_ref().and_then(|origin| self.row_of(&origin.scope)) {
            self.open_sessions.push(forked);
        } else if let Some(origin) = row.uncopied_origin() {
            self.add_stored(origin.scope.clone(), &row.project, name);
        } else if spec.origin.is_some() || (spec.repository.is_none() && !starts_empty(&row.spec)) {
            self.add_stored(own_scope, &row.project, name);
        }
    }

    fn add_stored(&mut self, scope: String, project: &ProjectName, task: &str) {
        self.sources.insert(Source::Stored { scope, project: project.clone(), task: task.into() });
    }

    fn row_of(&self, scope: &str) -> Option<&'a SessionRecord> {
        self.state.session(scope.parse().ok()?).filter(|row| !row.deleted)
    }

    fn finish(mut self) -> BTreeSet<Source> {
        let mut seen = BTreeSet::new();
        while let Some(row) = self.open_sessions.pop() {
            if seen.insert(row.id) {
                self.add_session(row);
            }
        }
        self.sources
    }
}

fn starts_empty(spec: &RunnerSpec) -> bool {
    spec.session
        .as_ref()
        .is_some_and(|session| session.workspace == stratavore_model::session::Workspace::Scratch)
}

fn refusal(message: String) -> ApiError {
    let next = "to publish that too, set include_uncommitted, or pass --include-uncommitted";
    Rejected::bad_argument("include_uncommitted", message, next).into()
}

/// Without a forge, apply refuses the command with a better reason.
fn is_connected(state: &State, project: &ProjectName) -> bool {
    state.forge(project).is_some()
}

impl Api {
    /// For `PublishSession`.
    pub(super) async fn refuse_uncommitted_of_session(&self, session: Uuid) -> Result<(), ApiError> {
        let sources = self.raft.read(|state| {
            let mut search = Search::new(state, &[]);
            search
                .open_sessions
                .extend(state.session(session).filter(|row| is_connected(state, &row.project)));
            search.finish()
        });
        self.refuse_uncommitted(sources).await
    }

    /// For a launch whose spec is complete.
    pub(super) async fn refuse_uncommitted_of_launch(
        &self,
        caller: &Authorized<Operate>,
        request: &v1::LaunchRunnersRequest,
    ) -> Result<(), ApiError> {
        let asks_for_pull = |spec: &&v1::RunnerSpec| {
            let publishing = spec.session.as_ref().and_then(|session| session.publishing.as_ref());
            publishing.is_some_and(|publishing| publishing.pull.is_empty())
        };
        let Some(spec) = request.spec.as_ref().filter(asks_for_pull) else { return Ok(()) };
        if request.include_uncommitted {
            return Ok(());
        }
        let project: ProjectName = id::parse("project", &request.project)?;
        let spec = runner::spec_from_proto(spec.clone())?;
        self.confirm_state_is_current().await?;
        let sources = self.raft.read(|state| {
            caller.require_permission(state, Some(&project))?;
            let mut search = Search::new(state, &[]);
            if is_connected(state, &project) {
                search.add_launch(&project, "the task", &spec);
            }
            // A resume in another project is refused by apply, and must reveal nothing before.
            search.open_sessions.retain(|row| caller.is_allowed(state, Some(&row.project)));
            Ok::<_, Rejected>(search.finish())
        })?;
        self.refuse_uncommitted(sources).await
    }

    /// For tasks that are launched together. `consents` has the `include_uncommitted` of each.
    pub(super) async fn refuse_uncommitted_of_tasks(
        &self,
        caller: &Authorized<Operate>,
        tasks: &[Task],
        consents: &[bool],
    ) -> Result<(), ApiError> {
        let publishes = |index: &usize| !consents[*index] && tasks[*index].spec.publishing().is_some();
        let unconfirmed = Vec::from_iter((0..tasks.len()).filter(publishes));
        if unconfirmed.is_empty() {
            return Ok(());
        }
        self.confirm_state_is_current().await?;
        let sources = self.raft.read(|state| {
            let mut search = Search::new(state, tasks);
            for &index in unconfirmed.iter().filter(|index| is_connected(state, &tasks[**index].project)) {
                caller.require_permission(state, Some(&tasks[index].project))?;
                search.add_task(index);
            }
            search.open_sessions.retain(|row| caller.is_allowed(state, Some(&row.project)));
            Ok::<_, Rejected>(search.finish())
        })?;
        self.refuse_uncommitted(sources).await
    }

    async fn refuse_uncommitted(&self, sources: BTreeSet<Source>) -> Result<(), ApiError> {
        for source in sources {
            let (scope, project, task) = match source {
                Source::Stored { scope, project, task } => (scope, project, task),
                Source::Directory(path) => {
                    return Err(refusal(format!(
                        "the pull request would also have whatever is uncommitted in {path} on the task's host"
                    )));
                }
            };
            let files = v1::Session {
                id: scope,
                project: project.to_string(),
                name: task.clone(),
                ..Default::default()
            };
            let Some(paths) = Box::pin(self.uncommitted_at_start(&files)).await? else {
                return Err(refusal(format!(
                    "the pull request would also have whatever was uncommitted when {task} began, which cannot be listed yet"
                )));
            };
            if !paths.is_empty() {
                let mut names = paths[..paths.len().min(NAMES_MAX)].join(", ");
                if paths.len() > NAMES_MAX {
                    names = format!("{names} and {} more", paths.len() - NAMES_MAX);
                }
                return Err(refusal(format!(
                    "the pull request would also have what was uncommitted when {task} began: {names}"
                )));
            }
        }
        Ok(())
    }
}
