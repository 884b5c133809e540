//! The replicated command `RemoveChannel`, behind `stratavore notify remove`. A channel is one person's way of being notified, such as a
//! webhook or an e-mail address.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::id::UserName;
use crate::reply::Reply;
use crate::row::RowKey;
use crate::tx::Tx;

/// Removes a channel. Its undelivered messages are dropped, and the answer buttons and links in its sent messages stop working.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveChannel {
    pub owner: UserName,
    pub name: String,
}

impl CommandHandler for RemoveChannel {
    const NAME: &'static str = "remove_channel";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("owner", &self.owner);
        audit.add_quoted("name", [&self.name]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // `known` looks the channel up, and refuses the command if there is none.
        let id = crate::channel::known(tx.state(), &self.owner, &self.name)?.id.clone();
        tx.remove(RowKey::Channel(id));
        Ok(Success::done(Reply::Done))
    }
}
