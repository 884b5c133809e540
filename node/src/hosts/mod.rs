//! Serves the host agents that are connected to this node, and tells them which commands to run.
//!
//! When a forgotten host connects, this module records it, because commands might still be running on it.

pub(crate) mod dispatch;
pub(crate) mod sent_state;
pub(crate) mod welcome;
