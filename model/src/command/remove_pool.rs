//! The replicated command `RemovePool`, which implements `stratavore pools remove`.

use serde::Serialize;

use super::advance_order::{cordon, revoke_token};
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::HostName;
use crate::pool::{PoolRecord, finish_closing, require_pool};
use crate::state::canonical::Format;
use crate::state::row::RowKey;

/// Closes a pool: it orders nothing more, its hosts take no new runners, and each is removed as soon as it is idle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemovePool {
    pub name: HostName,
    /// Forget the pool at once, and remove no machine. Those that have joined become ordinary hosts.
    pub force: bool,
}

impl CommandHandler for RemovePool {
    const NAME: &'static str = "remove_pool";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("pool", &self.name);
        audit.add("force", self.force);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let pool = require_pool(tx.state(), &self.name)?.clone();
        tx.put(PoolRecord { is_closing: true, ..pool }.into());
        for order in tx.state().orders_of(&self.name).cloned().collect::<Vec<_>>() {
            if self.force {
                order.emit(
                    tx,
                    EventKind::PoolFailed,
                    "the order is forgotten, and its machine was not removed",
                );
                revoke_token(tx, &order);
                tx.remove(RowKey::Order(order.id));
            } else {
                cordon(tx, &order);
            }
        }
        finish_closing(tx, &self.name);
        Ok(Success::done(Reply::Done))
    }
}
