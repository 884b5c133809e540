//! What this node's agents are sent, and which hosts are missing.

pub(crate) mod dispatch;
pub(crate) mod forgotten;
pub(crate) mod sent_state;
pub(crate) mod welcome;
