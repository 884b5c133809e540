//! Tells the agents that are connected to this node which runners to run, and records hosts that a restored
//! cluster does not know.

pub(crate) mod dispatch;
pub(crate) mod forgotten;
pub(crate) mod sent_state;
pub(crate) mod welcome;
