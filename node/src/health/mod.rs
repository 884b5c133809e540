//! This node's checks of its own health, and how it reports problems.

pub(crate) mod clock;
pub(crate) mod counted;
pub(crate) mod family;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod notes;
pub(crate) mod quarantine;
