//! `stratavore prices set`.

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::reply::Reply;
use crate::spending::{Prices, Spending};
use crate::tx::Tx;

/// Replaces the price list by one that the proposing node has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetPrices {
    pub date: String,
    pub text: String,
}

impl Body for SetPrices {
    const NAME: &'static str = "set_prices";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&self.text)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.words("date", [&self.date]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        tx.put(Spending::Prices(Prices { text: self.text.clone() }).into());
        tx.event(EventKind::PricesSet, &self.date);
        Ok(Success::done(Reply::Done))
    }
}
