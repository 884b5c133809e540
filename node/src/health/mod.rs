//! Monitors this node's health. The node reports its health as Prometheus metrics and on an HTTP port, and `notes` records it as
//! events in the cluster's history. `clock` detects a wrong clock. `quarantine` takes the node out of service if its copy of the
//! replicated state is wrong.

pub(crate) mod clock;
pub(crate) mod http;
pub(crate) mod metric_family;
pub(crate) mod metrics;
pub(crate) mod notes;
pub(crate) mod quarantine;
pub(crate) mod recorded_metrics;
