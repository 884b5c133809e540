//! Measures command-line latency while 10,000 runners run on 100 simulated hosts.

use std::time::{Duration, Instant};

use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Node, Plan};
use stratavore_chaos::processes::memory_kib;
use stratavore_chaos::ran::run;
use stratavore_chaos::samples::Samples;
use stratavore_chaos::terminal::Terminal;

use crate::bench::sides::{SET_UP, runtime};
use crate::bench::{Figure, launch};
use crate::swarm::{Behaviour, Settings, Swarm, join};

const RUNNERS: u32 = 10_000;
const HOSTS: usize = 100;
const SLOTS: u32 = 200;
const BATCH: u32 = 100;
const RUNS: usize = 11;

fn median(mut work: impl FnMut()) -> f64 {
    let mut samples = Samples::default();
    for _ in 0..RUNS {
        let began = Instant::now();
        work();
        samples.push(began.elapsed());
    }
    samples.p50()
}

/// Waits until the screen shows `text`. It checks whenever bytes arrive, whereas `Terminal::shows` sleeps between
/// checks.
fn await_text(terminal: &Terminal, text: &str) {
    let began = Instant::now();
    loop {
        let arrived = terminal.arrived_bytes();
        if terminal.with_screen(|screen| screen.contents().contains(text)) {
            return;
        }
        assert!(began.elapsed() < SOON, "no {text:?} on the screen:\n{}", terminal.grid());
        terminal.await_bytes(arrived + 1, SOON);
    }
}

async fn fill(farm: &LocalFarm) -> anyhow::Result<Swarm> {
    let context = farm.admin_context();
    let servers: Vec<String> = farm.nodes.iter().map(Node::join_server).collect();
    let hosts = join::hosts(&context, &servers, "agent", HOSTS, SLOTS).await?;
    let nodes: Vec<_> = farm.nodes.iter().map(Node::quic).collect();
    let swarm = Swarm::start(hosts, &nodes, Behaviour::Runs, Settings { node: None }, SET_UP).await?;
    let channel = api::connect(&context).await?;
    launch::project(&channel, "/tmp").await?;
    launch::submit(&channel, RUNNERS, BATCH).await;
    Ok(swarm)
}

/// Measures the median time from a program start or key press until the expected text appears on an 80 by 24 terminal.
#[must_use]
pub fn ten_thousand() -> Vec<Figure> {
    let (farm, runtime) = (Plan::default().agents(0).start(), runtime());
    let _swarm = runtime.block_on(fill(&farm)).expect("fill simulated hosts");
    eventually_true("all runners to run", Duration::from_secs(300), || {
        farm.cli(&["status", "-o", "json"]).ok().json()["runners"]["running"] == RUNNERS
    });
    let time_cli = |arguments: &[&str]| median(|| drop(farm.cli(arguments).ok()));
    let first_screen = |command, text| median(|| await_text(&farm.terminal(&[command], 24, 80), text));
    let context = farm.admin_context().to_string_lossy().into_owned();
    let completion = median(|| {
        let line = ["--", "stratavore", "--context", &context, "--timeout", "1m", "attach", "bench-999"];
        let offered = run(farm.bare_command(&line).env("COMPLETE", "fish")).ok();
        assert!(offered.stdout.contains("bench-9999"), "{offered}");
    });
    let mut figures = vec![
        Figure::new("crowd_status", time_cli(&["status"]), "ms", "< 50 ms"),
        Figure::new("crowd_runners", time_cli(&["runners"]), "ms", ""),
        Figure::new("crowd_completion", completion, "ms", "< 300 ms"),
        Figure::new("crowd_watch_first_screen", first_screen("watch", " more"), "ms", "< 500 ms"),
        Figure::new("crowd_top_first_screen", first_screen("top", "10000 working"), "ms", "< 500 ms"),
    ];
    let top = farm.terminal(&["top"], 24, 80);
    await_text(&top, "10000 working");
    let there_and_back = |keys: [(&str, &str); 2]| {
        let press = |(keys, text): &(&str, &str)| {
            top.type_bytes(keys.as_bytes());
            await_text(&top, text);
        };
        median(|| keys.iter().for_each(press)) / 2.0
    };
    let scroll = there_and_back([("G", "10000/10000"), ("g", " 1/10000")]);
    top.type_bytes(b"/bench-777");
    await_text(&top, " 1/11");
    let filter = there_and_back([("6x", "Nothing matches"), ("\x7f\x7f", " 1/11")]) / 2.0;
    let resident = f64::from(u32::try_from(memory_kib(top.pid()).0).unwrap_or(u32::MAX)) / 1024.0;
    figures.extend([
        Figure::new("crowd_top_scroll_key", scroll, "ms", "< 20 ms"),
        Figure::new("crowd_top_filter_key", filter, "ms", "< 50 ms"),
        Figure::new("crowd_top_rss", resident, "MiB", ""),
    ]);
    figures
}
