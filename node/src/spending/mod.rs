//! Accounting for the language-model tokens that coding agents use. This module has the parts that run outside the replicated
//! state machine:
//!
//! - `bill` adds up the recorded usage and its cost.
//! - `calendar` computes when the period of a spending budget begins and ends.
//! - `prices` parses the price list of the models.
//! - `reports` turns the hosts' usage reports into Raft commands.

pub(crate) mod bill;
pub(crate) mod calendar;
mod pulls;
pub(crate) mod reports;
