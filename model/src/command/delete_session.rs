//! The replicated command `DeleteSession`, behind `stratavore sessions delete` and the retention setting `sessions.keep` (rule S3 in
//! docs/protocol.md). The store is where the nodes keep the conversations and files of sessions.

use serde::Serialize;
use uuid::Uuid;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::reply::{Code, Rejected, Reply};
use crate::session::{SessionRecord, Summary, known_session};
use crate::tx::Tx;

/// Marks a session that has no runner as deleted. The leader then deletes its data from the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DeleteSession {
    pub session: Uuid,
}

impl CommandHandler for DeleteSession {
    const NAME: &'static str = "delete_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let session = known_session(tx.state(), self.session)?.clone();
        // The owner is the runner that runs the session.
        session.check_no_owner(tx.state())?;
        // A fork is a session that begins as a copy of another, its origin. The store keeps a session's data under its id, the scope.
        let scope = session.id.to_string();
        let needs_this_session =
            |fork: &&SessionRecord| fork.awaited_origin().is_some_and(|origin| origin.scope == scope);
        if let Some(fork) = tx.state().sessions().find(needs_this_session) {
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
