//! Serves the host agents that are connected to this node. A host agent is the daemon on a host, and this module tells it which
//! commands to run.
//!
//! A cluster that is restored from a backup no longer knows the hosts that joined after the backup was taken. When such a
//! *forgotten* host connects, this module records it, because commands might still be running on it.

pub(crate) mod dispatch;
pub(crate) mod forgotten;
pub(crate) mod sent_state;
pub(crate) mod welcome;
