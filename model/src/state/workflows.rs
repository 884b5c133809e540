//! Finds the successors of a task, its attempts, its children, and the profiles of a holder.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::State;
use super::index::update_set;
use crate::profile::ProfileRecord;
use crate::session::SessionRecord;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct WorkflowIndex {
    /// By [`crate::workflow::Predecessor::id`], the sessions that have not begun yet.
    successors: BTreeMap<Uuid, BTreeSet<Uuid>>,
    /// By [`crate::workflow::Attempt::task`].
    attempts: BTreeMap<Uuid, BTreeSet<Uuid>>,
    /// By [`crate::workflow::Handed::session`].
    heirs: BTreeMap<Uuid, BTreeSet<Uuid>>,
    /// By the session that has started them.
    children: BTreeMap<Uuid, BTreeSet<Uuid>>,
}

impl WorkflowIndex {
    pub(super) fn update(&mut self, session: &SessionRecord, adding: bool) {
        if session.deleted {
            return;
        }
        if let Some(parent) = session.spec.ancestors().first() {
            update_set(&mut self.children, parent, session.id, adding);
        }
        for handed in session.handed() {
            update_set(&mut self.heirs, &handed.session, session.id, adding);
        }
        let Some(step) = session.step.as_deref() else { return };
        for predecessor in step.after.iter().filter(|_| session.resume_point.is_none()) {
            update_set(&mut self.successors, &predecessor.id, session.id, adding);
        }
        if let Some(attempt) = &step.attempt {
            update_set(&mut self.attempts, &attempt.task, session.id, adding);
        }
    }
}

impl State {
    pub(crate) fn has_workflows(&self) -> bool {
        !self.index.workflows.successors.is_empty() || !self.index.workflows.attempts.is_empty()
    }

    /// The successors that were handed this session's files, whether or not they have begun.
    pub fn heirs(&self, session: Uuid) -> impl Iterator<Item = &SessionRecord> {
        self.index.workflows.heirs.get(&session).into_iter().flatten().filter_map(|id| self.session(*id))
    }

    /// The sessions that this session has started.
    pub fn children(&self, session: Uuid) -> impl Iterator<Item = &SessionRecord> {
        self.index.workflows.children.get(&session).into_iter().flatten().filter_map(|id| self.session(*id))
    }

    /// The sessions that come after this task, and have not begun.
    pub fn successors(&self, task: Uuid) -> impl Iterator<Item = &SessionRecord> {
        self.index.workflows.successors.get(&task).into_iter().flatten().filter_map(|id| self.session(*id))
    }

    /// The attempts at this task, in the order of their launch.
    #[must_use]
    pub fn attempts(&self, task: Uuid) -> Vec<&SessionRecord> {
        let ids = self.index.workflows.attempts.get(&task).into_iter().flatten();
        let mut attempts = Vec::from_iter(ids.filter_map(|id| self.session(*id)));
        attempts.sort_by_key(|attempt| (attempt.name.as_str().len(), attempt.name.as_str()));
        attempts
    }

    /// In the order of their names.
    pub fn profiles_of(&self, holder: String) -> impl Iterator<Item = &ProfileRecord> {
        let from_holder = self.profiles.range((holder.clone(), String::new())..);
        from_holder.take_while(move |((other, _), _)| *other == holder).map(|(_, row)| &**row)
    }
}
