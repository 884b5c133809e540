//! The table of questions in the replicated state, and read access to questions and policies.
//!
//! A question is *pending* until it is *closed*. A pending question either has no answer yet, or has an answer in the cluster while
//! the coding agent has not yet reported which answer took effect: that one, or one typed at its terminal.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::State;
use crate::id::RunnerId;
use crate::inbox::{CLOSED_QUESTIONS_MAX, PolicyRecord, QuestionRecord};
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Questions {
    /// All questions, by id.
    pub(super) rows: BTreeMap<String, Arc<QuestionRecord>>,
    /// The runner and the question id of each pending question.
    pending: BTreeSet<(RunnerId, String)>,
    /// The closing time and id of each closed question.
    closed: BTreeSet<(Millis, String)>,
}

impl Questions {
    /// Inserts a question. Returns the previous record with the same id, if there was one.
    pub(super) fn insert(&mut self, row: Arc<QuestionRecord>) -> Option<Arc<QuestionRecord>> {
        let old = self.remove(&row.id);
        match &row.closed {
            Some(closed) => self.closed.insert((closed.at, row.id.clone())),
            None => self.pending.insert((row.runner, row.id.clone())),
        };
        self.rows.insert(row.id.clone(), row);
        old
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Arc<QuestionRecord>> {
        let (id, row) = self.rows.remove_entry(id)?;
        match &row.closed {
            Some(closed) => self.closed.remove(&(closed.at, id)),
            None => self.pending.remove(&(row.runner, id)),
        };
        Some(row)
    }
}

impl State {
    #[must_use]
    pub fn question(&self, id: &str) -> Option<&QuestionRecord> {
        self.questions.rows.get(id).map(Arc::as_ref)
    }

    /// All questions ordered by id, including closed ones.
    pub fn questions(&self) -> impl Iterator<Item = &QuestionRecord> {
        self.questions.rows.values().map(Arc::as_ref)
    }

    /// The questions whose id is `id` or sorts after it, ordered by id.
    pub(crate) fn questions_from<'a>(
        &'a self,
        id: &str,
    ) -> impl Iterator<Item = &'a QuestionRecord> + use<'a> {
        self.questions.rows.range::<str, _>((Bound::Included(id), Bound::Unbounded)).map(|(_, row)| &**row)
    }

    pub fn pending_questions(&self) -> impl Iterator<Item = &QuestionRecord> {
        self.questions.pending.iter().filter_map(|(_, id)| self.question(id))
    }

    pub(crate) fn pending_question_count(&self) -> usize {
        self.questions.pending.len()
    }

    pub fn pending_questions_of(&self, runner: RunnerId) -> impl Iterator<Item = &QuestionRecord> {
        let from_runner_onwards = self.questions.pending.range((runner, String::new())..);
        from_runner_onwards
            .take_while(move |(asker, _)| *asker == runner)
            .filter_map(|(_, id)| self.question(id))
            .filter(|question| !question.is_from_cluster())
    }

    /// The open question that the cluster has asked about the runner's task.
    #[must_use]
    pub fn concern_of(&self, runner: RunnerId) -> Option<&QuestionRecord> {
        let pending =
            self.questions.pending.range((runner, String::new())..).take_while(|(asker, _)| *asker == runner);
        pending.filter_map(|(_, id)| self.question(id)).find(|question| question.concern.is_some())
    }

    /// Returns the id of the next question to delete. If more than [`CLOSED_QUESTIONS_MAX`] closed questions are stored, that is the one
    /// with the earliest closing time. Otherwise returns `None`.
    pub(crate) fn closed_question_to_delete(&self) -> Option<&str> {
        let closed = &self.questions.closed;
        closed.first().filter(|_| closed.len() > CLOSED_QUESTIONS_MAX).map(|(_, id)| id.as_str())
    }

    #[must_use]
    pub fn mailbox(&self, session: uuid::Uuid) -> Option<&crate::session::mailbox::Mailbox> {
        self.mailboxes.get(&session).map(Arc::as_ref)
    }

    pub fn policies(&self) -> impl ExactSizeIterator<Item = &PolicyRecord> {
        self.policies.values().map(Arc::as_ref)
    }

    #[must_use]
    pub fn policy(&self, id: &str) -> Option<&PolicyRecord> {
        self.policies.get(id).map(Arc::as_ref)
    }
}
