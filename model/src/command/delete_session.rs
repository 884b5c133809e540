//! `stratavore sessions delete`, and `sessions.keep` (S3).

use serde::Serialize;
use uuid::Uuid;

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::reply::{Code, Rejected, Reply};
use crate::session::{SessionRecord, Summary, known};
use crate::tx::Tx;

/// Commits the deletion of a resting session; the leader then applies it to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DeleteSession {
    pub session: Uuid,
}

impl Body for DeleteSession {
    const NAME: &'static str = "delete_session";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let session = known(tx.state(), self.session)?.clone();
        session.check_rests(tx.state())?;
        let scope = session.id.to_string();
        let awaits =
            |fork: &&SessionRecord| fork.awaited_origin().is_some_and(|origin| origin.scope == scope);
        if let Some(fork) = tx.state().sessions().find(awaits) {
            let message = format!("its fork {} has not started yet, and needs it", fork.name);
            return Err(Rejected::new(
                Code::SessionOwned,
                message,
                "let the fork start, or delete that first",
            ));
        }
        tx.session_event(EventKind::SessionDeleted, &session);
        tx.put(SessionRecord { deleted: true, summary: Summary::default(), ..session }.into());
        Ok(Success::done(Reply::Done))
    }
}
