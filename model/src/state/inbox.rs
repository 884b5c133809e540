//! The table of questions, with an index of the unclosed ones by runner and of the closed ones by time, and read access to questions and
//! policies. A question is an agent program's request for a permission, a choice or the approval of a plan. A policy is a rule that answers
//! such requests automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::State;
use crate::id::RunnerId;
use crate::inbox::{CLOSED_KEPT, PolicyRecord, QuestionRecord};
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Questions {
    pub(super) rows: BTreeMap<String, Arc<QuestionRecord>>,
    pending: BTreeSet<(RunnerId, String)>,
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

    pub(crate) fn questions_from<'a>(
        &'a self,
        id: &str,
    ) -> impl Iterator<Item = &'a QuestionRecord> + use<'a> {
        self.questions.rows.range::<str, _>((Bound::Included(id), Bound::Unbounded)).map(|(_, row)| &**row)
    }

    /// Questions that are open, or whose answer the program has not confirmed.
    pub fn pending_questions(&self) -> impl Iterator<Item = &QuestionRecord> {
        self.questions.pending.iter().filter_map(|(_, id)| self.question(id))
    }

    pub(crate) fn pending_question_count(&self) -> usize {
        self.questions.pending.len()
    }

    /// The questions of a runner that are not closed.
    pub fn questions_of(&self, runner: RunnerId) -> impl Iterator<Item = &QuestionRecord> {
        let from = self.questions.pending.range((runner, String::new())..);
        from.take_while(move |(of, _)| *of == runner).filter_map(|(_, id)| self.question(id))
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
