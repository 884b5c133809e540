//! Counts the disk syncs, Raft entries and git processes that one task causes on three nodes and its host. It uses the scripted
//! agent, and needs strace.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::{LocalFarm, Plan};

use super::burst::CLAUDE;
use super::start::Bench;
use crate::bench::{Figure, runner_count};

/// Long enough for what follows a task's end, such as indexing its conversation.
const REST: Duration = Duration::from_secs(3);
/// Each kind of sync, with a part of the paths that it is for. The first that matches counts.
const KINDS: [(&str, &str); 5] = [
    ("search_index", "/store/index"),
    ("store", "/store"),
    ("raft_log", "/raft-log"),
    ("raft_mark", "/high-water-mark"),
    ("host", "/a0"),
];

/// The figure that a line of strace counts for.
fn figure_of(line: &str) -> Option<(String, &'static str)> {
    let (call, arguments) = line.split_once('(')?;
    if call == "execve" {
        let is_git = arguments.split('"').nth(1)?.ends_with("/git") && line.ends_with("= 0");
        return is_git.then(|| ("git_processes".into(), "processes"));
    }
    let kind = KINDS.iter().find(|(_, part)| arguments.contains(part)).map_or("other", |(kind, _)| kind);
    call.contains("sync").then(|| (format!("syncs_{kind}"), "syncs"))
}

fn counts(farm: &LocalFarm) -> BTreeMap<(String, &'static str), f64> {
    let entries = farm.metric(0, "stratavore_raft_applied_entries_total").expect("a metric");
    let mut counts = BTreeMap::from([(("raft_entries".into(), "entries"), entries)]);
    for figure in farm.traced_calls().lines().filter_map(figure_of) {
        if figure.1 == "syncs" {
            *counts.entry(("syncs".into(), "syncs")).or_default() += 1.0;
        }
        *counts.entry(figure).or_default() += 1.0;
    }
    counts
}

/// The tasks run one after the other, so that none shares a sync with another.
#[must_use]
pub fn per_task() -> Vec<Figure> {
    stratavore_needs::require_programs(&["strace"]);
    let bench = Bench::local_with(Plan::default().traced(), 1);
    bench.farm.laptop("echo 'checks: grep -q done README' >.stratavore.yaml");
    bench.farm.repository();
    let programs = bench.farm.path("run");
    std::os::unix::fs::symlink(Binaries::scripted(), programs.join("claude"))
        .expect("install the coding agent");
    let command = format!("{}/{CLAUDE}", programs.display());
    let run_task = |number: u32| {
        let name = format!("task-{number}");
        bench.seconds(&format!(
            "sv launch web --from . --isolation process -d --name {name} -- {command}; sv wait {name} --propagate-exit"
        ));
        bench.farm.await_session(&name, "closed", |session| session["closed"] == true);
        std::thread::sleep(REST);
    };
    // The first task also creates directories, and stores the project's history.
    run_task(0);
    let (before, tasks) = (counts(&bench.farm), runner_count(30));
    (1..=tasks).for_each(run_task);
    let per_task = |(figure, after): ((String, &'static str), f64)| {
        let count = (after - before.get(&figure).unwrap_or(&0.0)) / f64::from(tasks);
        let (name, unit) = figure;
        Figure::new(format!("task_{name}"), count, unit, if name == "syncs" { "at most 100" } else { "" })
    };
    counts(&bench.farm).into_iter().map(per_task).collect()
}
