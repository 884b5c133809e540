//! `stratavore notify remove`.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::id::UserName;
use crate::reply::Reply;
use crate::row::RowKey;
use crate::tx::Tx;

/// Drops the channel's undelivered messages, and revokes its buttons and links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveChannel {
    pub owner: UserName,
    pub name: String,
}

impl Body for RemoveChannel {
    const NAME: &'static str = "remove_channel";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("owner", &self.owner);
        audit.words("name", [&self.name]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let id = crate::channel::known(tx.state(), &self.owner, &self.name)?.id.clone();
        tx.remove(RowKey::Channel(id));
        Ok(Success::done(Reply::Done))
    }
}
