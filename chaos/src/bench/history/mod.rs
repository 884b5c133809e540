//! Benchmarks history, the export of events to Postgres and RabbitMQ, against minimal clients of the same servers.

mod latency;
mod load;
mod projection;
mod relay;

use crate::bench::{Effort, Figure};

/// Measures the throughput and latency of writing events to Postgres.
#[must_use]
pub fn projection(effort: Effort) -> Vec<Figure> {
    let mut figures = projection::rate(effort);
    figures.extend(projection::lag(effort));
    figures
}

/// Measures the throughput and latency of publishing events to RabbitMQ.
#[must_use]
pub fn relay(effort: Effort) -> Vec<Figure> {
    let mut figures = relay::rate(effort);
    figures.extend(relay::lateness(effort));
    figures
}

/// The effect of history on launches.
#[must_use]
pub fn launches(_: Effort) -> Vec<Figure> {
    latency::launches()
}
