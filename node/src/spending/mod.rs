//! The parts of token accounting that run outside the state machine: the calendar of budget periods, the
//! price list, hosts' usage reports and the bill.

pub(crate) mod bill;
pub(crate) mod calendar;
pub(crate) mod prices;
pub(crate) mod reports;
