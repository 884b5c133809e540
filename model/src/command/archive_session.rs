//! The replicated command `ArchiveSession`, behind the web UI's Archive button.

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::session::require_session;
use crate::state::canonical::Format;

/// Marks a session as needing no more attention, or takes that back. Nothing is deleted, and its next run takes it back too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ArchiveSession {
    pub session: Uuid,
    pub is_archived: bool,
}

impl CommandHandler for ArchiveSession {
    const NAME: &'static str = "archive_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
        audit.add("archived", self.is_archived);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut session = require_session(tx.state(), self.session)?.clone();
        let may_run =
            session.owning_runner(tx.state()).is_some() || session.recovery_time(tx.state()).is_some();
        if self.is_archived && may_run {
            let message = format!("{} has not ended, and would go on unseen", session.name);
            return Err(Rejected::new(Code::SessionOwned, message, "stop it first"));
        }
        session.task.is_archived = self.is_archived;
        tx.put(session.into());
        Ok(Success::done(Reply::Done))
    }
}
