//! Measures how long `stratavore status` takes.

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::samples::{Samples, monotonic};

use crate::bench::Figure;

/// Runs of the command.
const RUNS: usize = 100;

/// Measures the wall time of `stratavore status` from its start to its exit.
#[must_use]
pub fn wall() -> Vec<Figure> {
    let farm = LocalFarm::start();
    let mut samples = Samples::default();
    for _ in 0..RUNS {
        let before = monotonic();
        run(&mut farm.cli_command(&["status"])).ok();
        samples.push(monotonic().saturating_sub(before));
    }
    vec![
        Figure::new("status_wall_p50", samples.p50(), "ms", "< 30 ms"),
        Figure::new("status_wall_p99", samples.p99(), "ms", ""),
    ]
}
