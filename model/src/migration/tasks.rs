//! Up to cluster version 10, a session's row did not say whether it is a task. Nor does a journal, from which a row can be rebuilt.

use std::sync::Arc;

use crate::session::task::Kind;
use crate::session::{Mode, SessionRecord};
use crate::state::row::Row;

/// Gives a session's row its kind, if it has none.
pub(crate) fn fill_in_kind(row: &mut Row) {
    if let Row::Session(session) = row
        && session.task.kind == Kind::Unrecorded
    {
        let kind = guess_kind(session);
        Arc::make_mut(session).task.kind = kind;
    }
}

/// [`super::OldRule::GuessedTasks`]: the kind follows each change of the row.
pub(crate) fn guess_kind_again(row: &mut Row) {
    if let Row::Session(session) = row {
        let kind = guess_kind(session);
        if session.task.kind != kind {
            Arc::make_mut(session).task.kind = kind;
        }
    }
}

fn guess_kind(session: &SessionRecord) -> Kind {
    let is_by_spec = session.spec.session.as_ref().is_some_and(|spec| {
        let is_by_mode = match spec.mode {
            Some(mode) => mode == Mode::Task,
            None => !spec.has_conversation() && !session.spec.command.is_empty(),
        };
        is_by_mode || spec.run.action.is_some() || spec.is_planning()
    });
    let is_by_report = session.summary.task || session.summary.checks.is_some();
    if is_by_spec || is_by_report || session.is_woken() { Kind::Task } else { Kind::Other }
}
