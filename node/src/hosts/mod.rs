//! What the agents of this node are told, and who of them is missing.

pub(crate) mod dispatch;
pub(crate) mod forgotten;
pub(crate) mod sent_state;
pub(crate) mod welcome;
