//! Decides whose files stand for a project, and when changed sources cause another setup.

use uuid::Uuid;

use super::{OriginKind, SetupOrigin, change};
use crate::apply::tx::Tx;
use crate::{SessionRecord, State};

const USUAL_TRUNKS: [&str; 2] = ["main", "master"];

/// Whether a setup that is proven on this task's files is stored. With a repository, only its base branch counts. Without one the first
/// files do, and later ones must be committed on the project's main line.
pub(super) fn stands_for_project(state: &State, task: &SessionRecord, origin: &SetupOrigin) -> bool {
    let Some(project) = state.project(&task.project) else { return false };
    if project.repository.is_some() {
        let source = task.spec.session.as_ref().and_then(|session| session.repository.as_ref());
        return task.spec.begins_with_repository()
            && source.is_some_and(|source| source.branch == source.base_branch);
    }
    project.setup.as_ref().is_none_or(|setup| setup.stored.is_none()) || is_on_main_line(state, task, origin)
}

fn is_on_main_line(state: &State, task: &SessionRecord, origin: &SetupOrigin) -> bool {
    let session = task.spec.session.as_deref();
    if let Some(source) = session.and_then(|own| own.repository.as_ref().filter(|_| own.origin.is_none())) {
        // A task from the forge names the default branch.
        let of_forge = state.forge(&task.project).map(|forge| forge.base_branch(state));
        return source.branch == source.base_branch || Some(source.branch.as_str()) == of_forge;
    }
    let stored = state.setup(&task.project).and_then(|setup| setup.stored.as_ref());
    let is_main = USUAL_TRUNKS.contains(&origin.branch.as_str())
        || stored.is_some_and(|stored| stored.origin.branch == origin.branch);
    is_main && !origin.has_uncommitted_sources
}

impl SessionRecord {
    /// Whether a setup can start from this task's first files. It cannot if a coding agent has chosen or changed them.
    #[must_use]
    pub fn can_cause_setup(&self, state: &State) -> bool {
        let Some(session) = self.spec.session.as_deref() else { return false };
        let is_fork = session.origin.as_ref().is_some_and(|origin| origin.scope.parse::<Uuid>().is_ok());
        let is_from_agent =
            is_fork || session.has_predecessors || (self.spec.parent.is_some() && session.origin.is_some());
        let has_repository = state.project(&self.project).is_some_and(|project| project.repository.is_some());
        self.spec.isolation.is_sandboxed()
            && session.has_conversation()
            && session.setup.is_none()
            && !self.spec.is_helper()
            && !self.deleted
            && (has_repository || !is_from_agent)
    }

    /// Whether a setup may still start from the upload that this task has copied.
    #[must_use]
    pub fn may_share_upload(&self, state: &State) -> bool {
        let is_undecided = self.summary.setup_origin.is_none()
            && self.is_task()
            && self.owning_runner(state).is_some()
            && self.spec.session.as_ref().is_some_and(|own| !own.resumes);
        let is_cause = state.setup(&self.project).is_some_and(|setup| setup.wanted_by == Some(self.id));
        (is_undecided || is_cause) && self.can_cause_setup(state)
    }
}

/// Wants a setup if this task has found other sources than those of the project's file, or of its failed setup.
pub(super) fn notice_change(tx: &mut Tx<'_>, id: Uuid) {
    let state = tx.state();
    let Some(task) = state.session(id) else { return };
    let Some(origin) = task.summary.setup_origin.as_deref() else { return };
    let setup = state.setup(&task.project);
    let has_changed = match origin.kind {
        OriginKind::Committed | OriginKind::Stored => !origin.outdated.is_empty(),
        OriginKind::None => setup.and_then(|setup| setup.failure.as_ref()).is_some_and(|failure| {
            failure.is_final && !failure.sources.is_empty() && failure.sources != origin.sources
        }),
    };
    let is_first_run = task.spec.session.as_ref().is_some_and(|own| !own.resumes && !own.has_predecessors);
    let is_news = setup.is_none_or(|setup| {
        !setup.is_running
            && setup.wanted_by.is_none()
            && task.created_at > setup.ended_at
            && !setup.tried.contains(&origin.sources)
    });
    if !has_changed
        || !is_news
        || !is_first_run
        || !task.is_task()
        || !task.can_cause_setup(state)
        || !is_on_main_line(state, task, origin)
    {
        return;
    }
    let (project, origin) = (task.project.clone(), origin.clone());
    change(tx, &project, |setup| {
        setup.add_tried(&origin.sources);
        setup.wanted_by = Some(id);
        if origin.kind == OriginKind::Stored {
            setup.outdated = origin.outdated;
        }
    });
}
