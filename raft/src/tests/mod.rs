//! Tests of several modules together: running nodes, reopened stores, and simulated crashes.

mod altered_rows;
mod any_node;
mod conformance;
mod crash_points;
mod hand_over;
mod log_properties;
pub(crate) mod raft_port;
mod reopen;
pub(crate) mod three_nodes;
