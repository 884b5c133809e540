//! Up to cluster version 10, a session's row did not say whether it is a task. Nor does a journal, from which a row can be rebuilt.

use std::sync::Arc;

use crate::session::task::Kind;
use crate::session::{Mode, SessionRecord};
use crate::state::row::Row;

/// Gives a session's row the kind that follows from its other fields, unless it has recorded one. Call this whenever a row enters the
/// state.
pub(crate) fn fill_in_kind(row: &mut Row) {
    let Row::Session(session) = row else { return };
    let kind = guess_kind(session);
    if session.task.kind.is_guessed() && session.task.kind != kind {
        Arc::make_mut(session).task.kind = kind;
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
    if is_by_spec || is_by_report || session.is_woken() { Kind::GuessedTask } else { Kind::GuessedOther }
}
