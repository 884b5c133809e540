//! Benchmarks history against the bare servers, on the same Postgres and RabbitMQ in the same run.

mod latency;
mod load;
mod projection;
mod relay;

use crate::bench::{Effort, Figure};

/// Events into Postgres: how many a second, and how late.
#[must_use]
pub fn projection(effort: Effort) -> Vec<Figure> {
    let mut figures = projection::rate(effort);
    figures.extend(projection::lag(effort));
    figures
}

/// Messages to the broker: how many a second, and how late.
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
