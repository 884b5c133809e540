//! Links an automatic setup to the tasks for which it runs, so that their people hear of it. `apply` reads none of this.

use super::OriginKind;
use crate::session::change::UNRUN_SUITE;
use crate::{SessionRecord, State};

impl SessionRecord {
    /// The task for which this one was started, if it is the project's newest setup task.
    #[must_use]
    pub fn cause_of_setup<'a>(&self, state: &'a State) -> Option<&'a Self> {
        state.session(state.setup(&self.project).filter(|setup| setup.task == Some(self.id))?.cause?)
    }

    /// The project's newest setup task, if this task has caused it, or has noticed the same change of CI as the one that has.
    #[must_use]
    pub fn related_setup<'a>(&self, state: &'a State) -> Option<&'a Self> {
        let setup = state.session(state.setup(&self.project)?.task?).filter(|setup| !setup.deleted)?;
        let cause = setup.cause_of_setup(state)?;
        let has_same_change = self.changed_sources().is_some_and(|own| cause.changed_sources() == Some(own));
        (setup.id != self.id && (cause.id == self.id || has_same_change)).then_some(setup)
    }

    fn changed_sources(&self) -> Option<&str> {
        let origin = self.summary.setup_origin.as_ref()?;
        (!origin.outdated.is_empty()).then_some(origin.sources.as_str())
    }

    /// The next step after its warning that the setup is out of date. It is no part of that warning, which people approve by its text.
    #[must_use]
    pub fn advice_on_outdated_setup(&self, state: &State) -> Option<String> {
        const BY_HAND: &str = "run `stratavore init` on the target branch";
        let origin = self.summary.setup_origin.as_ref().filter(|origin| !origin.outdated.is_empty())?;
        if self.spec.setup_order().is_some()
            || self.open_warnings(state).iter().all(|warning| warning.kind != UNRUN_SUITE)
        {
            return None;
        }
        // A task that has caused the first setup can meet a later change of CI at an update.
        let is_update = |setup: &&Self| {
            setup.summary.setup_origin.as_ref().is_none_or(|own| own.sources == origin.sources)
        };
        let Some(setup) = self.related_setup(state).filter(is_update) else {
            return Some(format!("to update the setup, {BY_HAND}"));
        };
        let name = &setup.name;
        // A later run, such as one for its pull request, is no setup and has no such report.
        let has_failed = state.running_setup(&self.project).is_none()
            && setup.spec.setup_order().is_some()
            && !setup.setup_report().is_some_and(super::SetupReport::is_proven);
        Some(if has_failed {
            format!("the task {name} could not update the setup; read its log, or {BY_HAND}")
        } else if origin.kind == OriginKind::Committed {
            format!("the task {name} proposes the update of the setup for review")
        } else {
            format!("the task {name} updates the setup for later tasks")
        })
    }
}
