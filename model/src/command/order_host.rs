//! The replicated command `OrderHost` records an order with its join token. Only the leader that has proposed it knows the token's
//! secret, and that leader asks for the machine once, after the commit. So no fail-over can ask for it again.

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, CreateToken, Senders};
use crate::event::EventKind;
use crate::id::{HostName, TokenId};
use crate::identity::Role;
use crate::pool::{OrderRecord, OrderState, Trouble, require_pool};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderHost {
    pub pool: HostName,
    pub id: TokenId,
    pub secret_sha256: [u8; 32],
}

impl CommandHandler for OrderHost {
    const NAME: &'static str = "order_host";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let pool = require_pool(tx.state(), &self.pool)?.clone();
        if pool.is_closing || pool.room(tx.state(), tx.now()) == 0 {
            return Err(Rejected::new(
                Code::TooMany,
                format!("pool {} may have no further machine", pool.name),
                "",
            ));
        }
        if tx.state().order(self.id).is_some() {
            return Err(Rejected::new(Code::IdTaken, format!("order {} exists", self.id), "retry"));
        }
        let (ttl_ms, now) = (pool.settings.join_timeout_ms, tx.now());
        let order = OrderRecord {
            id: self.id,
            pool: pool.name.clone(),
            revision: pool.revision,
            state: OrderState::Ordered,
            host: None,
            ordered_at: now,
            deadline: now.plus(ttl_ms),
            has_twin: false,
            unsaved_session: None,
            trouble: Trouble::default(),
        };
        order.emit(tx, EventKind::PoolOrdered, "");
        tx.put(order.into());
        let (labels, secret_sha256) = (pool.host_labels(), self.secret_sha256);
        CreateToken { id: self.id, role: Role::Host, ttl_ms, labels, secret_sha256, roles: None, uses: None }
            .apply(tx)
    }
}
