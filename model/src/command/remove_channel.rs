//! The replicated command `RemoveChannel`, which implements `stratavore notify remove`.

use serde::Serialize;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::id::UserName;
use crate::state::canonical::Format;
use crate::state::row::RowKey;

/// Removes a channel. Its undelivered notifications are dropped. Notifications that were already sent can contain buttons or
/// links for answering a coding agent's question; these stop working.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveChannel {
    pub owner: UserName,
    pub name: String,
}

impl CommandHandler for RemoveChannel {
    const NAME: &'static str = "remove_channel";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("owner", &self.owner);
        audit.add_quoted("name", [&self.name]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let id = crate::inbox::channel::require_by_name(tx.state(), &self.owner, &self.name)?.id.clone();
        tx.remove(RowKey::Channel(id));
        Ok(Success::done(Reply::Done))
    }
}
