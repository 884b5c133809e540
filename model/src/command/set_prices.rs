//! The replicated command `SetPrices`, which implements `stratavore prices set`. The price list says what each language model
//! charges for its input and output tokens.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::spending::{Prices, Spending};
use crate::state::canonical::Format;

/// Replaces the price list. The node that proposes this command has already parsed and checked `text`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPrices {
    /// The date that the list states for its prices.
    pub date: String,
    /// The whole list.
    pub text: String,
}

impl CommandHandler for SetPrices {
    const NAME: &'static str = "set_prices";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &self.text)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("date", [&self.date]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        tx.put(Spending::Prices(Prices { text: self.text.clone() }).into());
        tx.emit_event(EventKind::PricesSet, &self.date);
        Ok(Success::done(Reply::Done))
    }
}
