//! The Raft command `DeleteSession` (rule S3 in docs/internals/protocol.md). The command is proposed when a user runs
//! `stratavore sessions delete`, and when a session has been kept for as long as the setting `sessions.keep` allows.

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::session::{SessionRecord, Summary, require_session};
use crate::state::canonical::Format;

/// Marks a session as deleted. The Raft leader later deletes the session's conversation and files from the session store, which
/// is separate from the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DeleteSession {
    pub session: Uuid,
}

impl CommandHandler for DeleteSession {
    const NAME: &'static str = "delete_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// Lets the cluster check that a retry with the same request id has the same content.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let session = require_session(tx.state(), self.session)?.clone();
        // A session cannot be deleted while it has an owner: a runner that has not ended, or whose processes might still be
        // alive.
        session.check_no_owner(tx.state())?;
        // A fork is a session that begins as a copy of another session, its origin. The origin's data must stay until the fork
        // has started and copied it. `origin.scope` is the origin's session id, as text.
        let session_id = session.id.to_string();
        let needs_this_session = |fork: &&SessionRecord| {
            !fork.spec.is_helper() && fork.uncopied_origin().is_some_and(|origin| origin.scope == session_id)
        };
        if let Some(fork) = tx.state().sessions().find(needs_this_session) {
            let message = format!(
                "the session's fork {} has not started yet, and still needs the session's data",
                fork.name
            );
            return Err(Rejected::new(
                Code::SessionOwned,
                message,
                "let the fork start, or delete the fork first",
            ));
        }
        if let Some(successor) = session.needed_by(tx.state()) {
            let message = format!(
                "task {} has not started yet, and needs the files of {}",
                successor.name, session.name
            );
            let next = format!("let it start, or kill and delete {} first", successor.name);
            return Err(Rejected::new(Code::SessionOwned, message, next));
        }
        crate::session::mailbox::change(tx, session.id, |mailbox| mailbox.messages.clear());
        for host in Vec::from_iter(
            tx.state().hosts().filter(|host| !host.unsaved_runs.is_empty()).map(|host| host.id),
        ) {
            crate::pool::forget_unsaved_runs(tx, host, |run| run.session == session.id);
        }
        tx.emit_session_event(EventKind::SessionDeleted, &session);
        // The record stays for now, but its summary is erased at once, because that holds details of the conversation, such as
        // the title.
        tx.put(SessionRecord { deleted: true, summary: Summary::default(), ..session }.into());
        Ok(Success::done(Reply::Done))
    }
}
