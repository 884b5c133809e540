//! Monitors this node's health. `notes` records health incidents as events
//! in the cluster's history. `clock` detects a wrong clock. `quarantine` takes the node out of service if the node's copy of the
//! replicated state is wrong.

pub(crate) mod clock;
pub(crate) mod metric_family;
pub(crate) mod notes;
pub(crate) mod quarantine;
pub(crate) mod recorded_metrics;
