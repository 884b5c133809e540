//! Benchmarks placement alone and in memory. The simulator does the measuring, since it contains the scheduler.

use std::process::Command;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::ran::run;

use crate::bench::Figure;

/// The name, unit and target of each figure that the simulator prints.
const FIGURES: [(&str, &str, &str); 9] = [
    ("scheduler_decisions", "1/s", ">= 100,000/s"),
    ("scheduler_single_p99", "ms", "<= 1 ms"),
    ("scheduler_full_cluster_plan", "ms", "<= 1 ms"),
    ("scheduler_misfits_plan", "ms", ""),
    ("scheduler_million", "s", "< 5 s"),
    ("scheduler_million_longest_plan", "ms", ""),
    ("scheduler_million_memory", "MiB", "< 2,048 MiB"),
    ("scheduler_thousand_groups", "s", "< 5 s"),
    ("scheduler_thousand_groups_memory", "MiB", "< 2,048 MiB"),
];

/// Measures placement decisions per second on a long queue, and the latency of a single decision.
#[must_use]
pub fn decisions() -> Vec<Figure> {
    let printed = ["decisions", "million", "million --group-per-launch"]
        .map(|what| run(Command::new(Binaries::locate().sim()).args(what.split(' '))).ok().stdout)
        .concat();
    let figure = |(name, unit, aim)| {
        let value =
            printed.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix(unit)?.trim().parse().ok());
        Figure::new(name, value.unwrap_or_else(|| panic!("no {name} in {unit} in {printed:?}")), unit, aim)
    };
    FIGURES.into_iter().map(figure).collect()
}
