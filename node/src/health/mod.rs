//! What this node finds wrong with itself, and whom it tells.

pub(crate) mod clock;
pub(crate) mod counted;
pub(crate) mod family;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod notes;
pub(crate) mod quarantine;
