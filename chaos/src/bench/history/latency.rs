//! Compares launch latency with and without history, which is the export of events to Postgres and RabbitMQ.

use crate::bench::Figure;
use crate::bench::launch::{farm_with, through};
use crate::bench::samples::Samples;
use crate::services::{Consumer, Postgres, Rabbitmq};

/// The two clusters take this many turns each, so that noise on the machine affects both.
const TURNS: usize = 4;

/// Measures the time from the request to the command's first instruction, with and without history.
pub(super) fn launches() -> Vec<Figure> {
    let (postgres, broker) = (Postgres::start(), Rabbitmq::start());
    let consumer = Consumer::start(&broker, "everything", "#");
    let with = farm_with(&[postgres.configuration(), broker.configuration()]);
    let without = farm_with(&[]);
    let (mut slow, mut fast) = (Samples::default(), Samples::default());
    for turn in 0..TURNS {
        fast.extend(through(&without, turn));
        slow.extend(through(&with, turn));
    }
    drop(consumer);
    vec![
        Figure::new("launch_with_history_p50", slow.p50(), "ms", ""),
        Figure::new("launch_without_history_p50", fast.p50(), "ms", ""),
        Figure::new("launch_history_ratio", slow.p50() / fast.p50(), "ratio", "about 1x"),
    ]
}
