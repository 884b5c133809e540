//! The replicated command `SetPrices`, behind `stratavore prices set`. The price list gives the cost of each AI model's tokens.

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::reply::Reply;
use crate::spending::{Prices, Spending};
use crate::tx::Tx;

/// Replaces the price list. The proposing node has already parsed and checked the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPrices {
    /// The date that the list states for its prices.
    pub date: String,
    /// The whole list, as the user has sent it.
    pub text: String,
}

impl CommandHandler for SetPrices {
    const NAME: &'static str = "set_prices";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&self.text)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("date", [&self.date]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        tx.put(Spending::Prices(Prices { text: self.text.clone() }).into());
        tx.event(EventKind::PricesSet, &self.date);
        Ok(Success::done(Reply::Done))
    }
}
