//! Black-box benchmarks. Each figure goes to stdout as `name value unit`, and its target to stderr.

use std::borrow::Cow;

pub mod batched;
pub mod burst;
pub mod control_rss;
pub mod corrections;
pub mod crowd;
pub mod daily;
pub mod docker;
pub mod durable;
pub mod events;
pub mod evidence;
pub mod failover;
pub mod first_result;
pub mod fleet;
pub mod forge;
pub mod handover;
pub mod history;
pub mod idle_agents;
pub mod inbox;
pub mod large_tree;
pub mod launch;
pub mod memory;
pub mod merge_checks;
pub mod open_pages;
pub mod output;
pub mod page;
pub mod placed;
pub mod previews;
pub mod proxy;
pub mod reads;
pub mod rehome;
pub mod sandbox;
pub mod scheduler;
pub mod servers;
pub mod sessions;
pub mod sides;
pub mod slow_suite;
pub mod stacks;
pub mod start;
pub mod status;
pub mod steps;
pub mod syncs;
pub mod test_report;
pub mod waiting;
pub mod year;

/// One measured figure.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    /// Stable name, unit not included.
    pub name: Cow<'static, str>,
    /// Value in `unit`.
    pub value: f64,
    /// Unit: ms, 1/s, ratio, MiB, KiB, MB/s.
    pub unit: &'static str,
    /// The target in words. It is empty for figures that only serve as a comparison.
    pub aim: &'static str,
}

impl Figure {
    /// Creates a figure.
    #[must_use]
    pub fn new(
        name: impl Into<Cow<'static, str>>,
        value: f64,
        unit: &'static str,
        aim: &'static str,
    ) -> Self {
        Self { name: name.into(), value, unit, aim }
    }
}

/// How long to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// A few seconds per measurement, for everyday use.
    Short,
    /// Several times as long: for figures that are to be published.
    Long,
}

impl Effort {
    /// Scales the duration or count `short` of a short run to this effort.
    #[must_use]
    pub const fn seconds(self, short: u64) -> u64 {
        match self {
            Self::Short => short,
            Self::Long => 4 * short,
        }
    }
}

/// How many runners `fleet`, `events` and `quiet-pulls` launch, and how many sessions `year`, `daily` and `syncs` have:
/// `usual`, unless `STRATAVORE_BENCH_RUNNERS` asks for another number.
fn runner_count(usual: u32) -> u32 {
    let wanted = std::env::var("STRATAVORE_BENCH_RUNNERS");
    wanted.map_or(usual, |text| text.parse().expect("a number in STRATAVORE_BENCH_RUNNERS"))
}

/// A benchmark: what it is called on the command line, and how it is run.
#[derive(Clone, Copy, Debug)]
pub struct Benchmark {
    /// Name for `--only`.
    pub name: &'static str,
    /// Runs it on a cluster of its own.
    pub run: fn(Effort) -> Vec<Figure>,
}

/// Every benchmark, cheapest and least noisy first; three-node benchmarks come after single-node ones.
pub const ALL: [Benchmark; 62] = [
    Benchmark { name: "scheduler", run: |_| scheduler::decisions() },
    Benchmark { name: "idle", run: |_| memory::idle() },
    Benchmark { name: "status", run: |_| status::wall() },
    Benchmark { name: "launch-cli", run: |_| launch::through_the_cli() },
    Benchmark { name: "launch-api", run: |_| launch::through_the_api() },
    Benchmark { name: "launch-rate", run: |_| launch::sustained() },
    Benchmark { name: "echo", run: |_| output::echo() },
    Benchmark { name: "output", run: |_| output::flood() },
    Benchmark { name: "runners", run: |_| memory::per_runner() },
    Benchmark { name: "history-launches", run: history::launches },
    Benchmark { name: "history-projection", run: history::projection },
    Benchmark { name: "history-relay", run: history::relay },
    Benchmark { name: "search", run: |_| sessions::search() },
    Benchmark { name: "sessions", run: |_| sessions::conversation() },
    Benchmark { name: "inbox", run: |_| inbox::answers() },
    Benchmark { name: "corrections", run: |_| corrections::delay() },
    Benchmark { name: "proxy", run: |_| proxy::overhead() },
    Benchmark { name: "sandbox", run: sandbox::start },
    Benchmark { name: "evidence", run: evidence::run },
    Benchmark { name: "daily", run: daily::run },
    Benchmark { name: "slow-suite", run: |_| slow_suite::run() },
    Benchmark { name: "first-result", run: |_| first_result::run() },
    Benchmark { name: "test-report", run: |_| test_report::run() },
    Benchmark { name: "container", run: sandbox::container },
    Benchmark { name: "docker", run: docker::start },
    Benchmark { name: "servers", run: |_| servers::run() },
    Benchmark { name: "egress", run: sandbox::downloads },
    Benchmark { name: "start", run: |_| start::history() },
    Benchmark { name: "large-tree", run: |_| large_tree::run() },
    Benchmark { name: "syncs", run: |_| syncs::per_task() },
    Benchmark { name: "burst", run: |_| burst::run() },
    Benchmark { name: "environment", run: |_| start::environment() },
    Benchmark { name: "label", run: |_| forge::label() },
    Benchmark { name: "merge-checks", run: |_| merge_checks::run() },
    Benchmark { name: "stacks", run: |_| stacks::run() },
    Benchmark { name: "quiet-pulls", run: forge::quiet },
    Benchmark { name: "page", run: |_| page::in_a_browser() },
    Benchmark { name: "page-tasks", run: |_| page::many_tasks() },
    Benchmark { name: "previews", run: previews::run },
    Benchmark { name: "checkpoints", run: |_| sessions::checkpoints() },
    Benchmark { name: "first-checkpoint", run: |_| sessions::first_checkpoint() },
    Benchmark { name: "host-death", run: |_| steps::pause() },
    Benchmark { name: "power-cuts", run: |_| steps::power_cuts() },
    Benchmark { name: "steps", run: |_| steps::overhead() },
    Benchmark { name: "step-gate", run: |_| steps::gate() },
    Benchmark { name: "steps-large-tree", run: |_| steps::large_tree() },
    Benchmark { name: "long-turn", run: |_| steps::long_turn() },
    Benchmark { name: "crowd", run: |_| crowd::ten_thousand() },
    Benchmark { name: "open-pages", run: open_pages::thousand },
    Benchmark { name: "waiting", run: |_| waiting::million() },
    Benchmark { name: "year", run: |_| year::beside_a_tenth() },
    Benchmark { name: "durable", run: durable::writes },
    Benchmark { name: "batched", run: batched::reports },
    Benchmark { name: "reads", run: reads::linearizable },
    Benchmark { name: "events", run: events::delivered },
    Benchmark { name: "control-rss", run: control_rss::after_writes },
    Benchmark { name: "failover", run: failover::kills },
    Benchmark { name: "handover", run: handover::planned },
    Benchmark { name: "placed", run: placed::runners },
    Benchmark { name: "rehome", run: rehome::to_one_node },
    Benchmark { name: "fleet", run: |_| fleet::three_thousand() },
    Benchmark { name: "agents-idle", run: idle_agents::many },
];
