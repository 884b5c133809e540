//! Shows the health of all other parts of this node: `http` serves the health checks, and the metrics that `metrics` collects.

pub(crate) mod http;
pub(crate) mod metrics;
mod outcomes;
