//! The replicated command `DropSessions` removes the rows of deleted and long unused sessions, to keep the state small (rule P26 in
//! docs/protocol.md). It does not touch the store, where the nodes keep the sessions' conversations and files (rule S3).

use uuid::Uuid;

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::reply::Reply;
use crate::row::RowKey;
use crate::session::SessionRecord;
use crate::state::State;
use crate::time::DAY_MS;
use crate::tx::Tx;

/// How long a session must have been unused before its row is removed.
const UNUSED_MS: u64 = 30 * DAY_MS;

/// The leader proposes this command. Each listed session is checked again, and skipped if it does not qualify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropSessions {
    /// Sessions whose deletion the store has accepted.
    pub deleted: Vec<Uuid>,
    /// Sessions that have been unused for long; see [`Self::is_long_unused`].
    pub rested: Vec<Uuid>,
}

impl DropSessions {
    /// Whether the session has had no runner for thirty days, and its row can be rebuilt from the store. That is not possible while
    /// the session still has to be copied from its origin, which is another session or an upload.
    #[must_use]
    pub fn is_long_unused(session: &SessionRecord, state: &State) -> bool {
        !session.deleted
            // `age` is a point in time: the cluster's clock for deleting old data.
            && session.active_at < state.clock().age.minus(UNUSED_MS)
            && session.owner(state).is_none()
            && session.awaited_origin().is_none()
    }
}

impl CommandHandler for DropSessions {
    const NAME: &'static str = "drop_sessions";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let row = |id: &Uuid| state.session(*id);
        let deleted = self.deleted.iter().filter_map(row).filter(|session| session.deleted);
        let unused =
            self.rested.iter().filter_map(row).filter(|session| Self::is_long_unused(session, state));
        let gone: Vec<Uuid> = deleted.chain(unused).map(|session| session.id).collect();
        gone.into_iter().for_each(|id| tx.remove(RowKey::Session(id)));
        Ok(Success::done(Reply::Done))
    }
}
