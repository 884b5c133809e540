//! The table of questions with its indexes, and read access to questions and policies. A question is a coding agent's request for a
//! permission, a choice or the approval of a plan. A policy is a rule that answers such requests automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::State;
use crate::id::RunnerId;
use crate::inbox::{CLOSED_KEPT, PolicyRecord, QuestionRecord};
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Questions {
    /// All questions, by id.
    pub(super) rows: BTreeMap<String, Arc<QuestionRecord>>,
    /// The runner and id of each question that is not closed.
    pending: BTreeSet<(RunnerId, String)>,
    /// The closing time and id of each closed question.
    closed: BTreeSet<(Millis, String)>,
}

impl Questions {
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

    /// The questions that are not closed: they have no answer yet, or the coding agent has not confirmed the answer.
    pub fn pending_questions(&self) -> impl Iterator<Item = &QuestionRecord> {
        self.questions.pending.iter().filter_map(|(_, id)| self.question(id))
    }

    pub(crate) fn pending_question_count(&self) -> usize {
        self.questions.pending.len()
    }

    /// The questions of a runner that are not closed.
    pub fn questions_of(&self, runner: RunnerId) -> impl Iterator<Item = &QuestionRecord> {
        let onwards = self.questions.pending.range((runner, String::new())..);
        onwards.take_while(move |(asker, _)| *asker == runner).filter_map(|(_, id)| self.question(id))
    }

    /// The id of the question that was closed first, if more than [`CLOSED_KEPT`] closed ones are stored.
    pub(crate) fn surplus_question(&self) -> Option<&str> {
        let closed = &self.questions.closed;
        closed.first().filter(|_| closed.len() > CLOSED_KEPT).map(|(_, id)| id.as_str())
    }

    pub fn policies(&self) -> impl ExactSizeIterator<Item = &PolicyRecord> {
        self.policies.values().map(Arc::as_ref)
    }

    #[must_use]
    pub fn policy(&self, id: &str) -> Option<&PolicyRecord> {
        self.policies.get(id).map(Arc::as_ref)
    }
}
