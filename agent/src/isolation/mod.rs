//! Isolation.

pub(crate) mod account;
