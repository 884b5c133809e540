//! What apply must not know about spending: the calendar and the price list. And the bill, as people ask for it.

pub(crate) mod bill;
pub(crate) mod calendar;
pub(crate) mod prices;
pub(crate) mod reports;
