//! Removes session rows from the state (P26). Their objects are not touched (S3).

use uuid::Uuid;

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::reply::Reply;
use crate::row::RowKey;
use crate::session::SessionRecord;
use crate::state::State;
use crate::time::DAY_MS;
use crate::tx::Tx;

const REST_MS: u64 = 30 * DAY_MS;

/// Proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropSessions {
    /// Sessions whose deletion the store has accepted.
    pub deleted: Vec<Uuid>,
    /// See [`Self::has_rested`].
    pub rested: Vec<Uuid>,
}

impl DropSessions {
    /// Whether the session has rested for thirty days, and the store is enough to describe it.
    #[must_use]
    pub fn has_rested(session: &SessionRecord, state: &State) -> bool {
        !session.deleted
            && session.active_at < state.clock().age.minus(REST_MS)
            && session.owner(state).is_none()
            && session.awaited_origin().is_none()
    }
}

impl Body for DropSessions {
    const NAME: &'static str = "drop_sessions";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let row = |id: &Uuid| state.session(*id);
        let deleted = self.deleted.iter().filter_map(row).filter(|session| session.deleted);
        let rested = self.rested.iter().filter_map(row).filter(|session| Self::has_rested(session, state));
        let gone: Vec<Uuid> = deleted.chain(rested).map(|session| session.id).collect();
        gone.into_iter().for_each(|id| tx.remove(RowKey::Session(id)));
        Ok(Success::done(Reply::Done))
    }
}
