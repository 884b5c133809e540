//! The replicated command `DropSessions` removes the rows of deleted and long-unused sessions from the replicated state, to
//! keep that state small (rule P26 in docs/internals/protocol.md). The command does not change the session store (rule S3).

use uuid::Uuid;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::session::SessionRecord;
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::DAY_MS;

/// The Raft leader proposes this command. When it is applied, each listed session is checked again, because the session might
/// have changed in the meantime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropSessions {
    /// Deleted sessions whose deletion the session store has also recorded.
    pub deleted: Vec<Uuid>,
    /// See [`Self::is_long_unused`].
    pub long_unused: Vec<Uuid>,
}

impl DropSessions {
    /// How long a session must have been unused before its row is removed.
    pub const UNUSED_MS: u64 = 30 * DAY_MS;

    /// Whether the session has not run for thirty days and could have its row rebuilt from the session store. A session can be
    /// created from an *origin*, which is another session or an upload. The row cannot be rebuilt until the session has been
    /// copied from its origin.
    #[must_use]
    pub fn is_long_unused(session: &SessionRecord, state: &State) -> bool {
        // `retention_now` follows the cluster's time but cannot jump far ahead, so a wrong system clock does not make all
        // sessions look old.
        let now = state.clock().retention_now;
        !session.deleted
            && session.active_at < now.minus(Self::UNUSED_MS)
            && session.owning_runner(state).is_none()
            && session.uncopied_origin().is_none()
            && session.needed_by(state).is_none()
            && (session.predecessors().is_empty() || session.resume_point.is_some())
            && state.mailbox(session.id).is_none()
            && !state.contribution_of(session).is_some_and(|pull| pull.is_continued_by(session.id))
    }
}

impl CommandHandler for DropSessions {
    const NAME: &'static str = "drop_sessions";
    // Only the cluster itself can send this command; users cannot.
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let find_session = |id: &Uuid| state.session(*id);
        let deleted = self.deleted.iter().filter_map(find_session).filter(|session| session.deleted);
        let long_unused = self
            .long_unused
            .iter()
            .filter_map(find_session)
            .filter(|session| Self::is_long_unused(session, state));
        for session in Vec::from_iter(deleted.chain(long_unused).cloned()) {
            crate::pool::record_departure(tx, &session);
            tx.remove(RowKey::Session(session.id));
        }
        Ok(Success::done(Reply::Done))
    }
}
