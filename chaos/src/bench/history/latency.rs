//! Compares launch latency with and without history.

use stratavore_chaos::samples::Samples;
use stratavore_chaos::services::{Consumer, Postgres, Rabbitmq};

use crate::bench::Figure;
use crate::bench::launch::{farm_with, through};

/// The two clusters take this many turns each, so that noise on the machine affects both.
const TURNS: usize = 4;

/// Measures the time from the request to the command's first instruction, with and without history.
pub(super) fn launches() -> Vec<Figure> {
    let (postgres, broker) = (Postgres::start(), Rabbitmq::start());
    let consumer = Consumer::start(&broker, "everything", "#");
    let with = farm_with(&[postgres.configuration(), broker.configuration()]);
    let without = farm_with(&[]);
    let (mut with_history, mut without_history) = (Samples::default(), Samples::default());
    for turn in 0..TURNS {
        without_history.extend(through(&without, turn));
        with_history.extend(through(&with, turn));
    }
    drop(consumer);
    vec![
        Figure::new("launch_with_history_p50", with_history.p50(), "ms", ""),
        Figure::new("launch_without_history_p50", without_history.p50(), "ms", ""),
        Figure::new("launch_history_ratio", with_history.p50() / without_history.p50(), "ratio", "about 1x"),
    ]
}
