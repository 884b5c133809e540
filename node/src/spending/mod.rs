//! The parts of spending that must stay out of apply, the calendar and the price list; and queries of the bill.

pub(crate) mod bill;
pub(crate) mod calendar;
pub(crate) mod prices;
pub(crate) mod reports;
