//! Measures what evidence adds to a task with a small tree and a warm environment, beside the same task without it.

use std::cell::RefCell;
use std::time::Instant;

use stratavore_chaos::farm::text;
use stratavore_chaos::samples::median;

use super::sandbox::{PROJECT, farm, in_turns, start_host};
use crate::bench::{Effort, Figure};

const ROUNDS: u64 = 9;
const CHECK_MS: f64 = 1000.0;
/// 100 files, and an environment of 1,000.
const FILES: &str = "seq 100 | xargs touch; echo deps >.gitignore; echo 1 >app; echo 'grep -q . app' >test.sh
    printf 'checks: sleep 1; sh test.sh\nworkspace:\n  setup: mkdir deps; cd deps; seq 1000 | xargs touch\n' >.stratavore.yaml";
const FIX: &str = "echo 2 >app; echo 'grep -q 2 app' >>test.sh";

#[must_use]
pub fn run(effort: Effort) -> Vec<Figure> {
    let mut farm = farm();
    start_host(&mut farm);
    farm.laptop("git config --global user.name Bench; git config --global user.email bench@example.invalid");
    farm.laptop(FILES);
    farm.repository();
    farm.project("without");
    farm.cli(&["projects", "set", "without", "--evidence=false"]).ok();
    let trials = RefCell::new(Vec::<Vec<f64>>::new());
    let time = |project: &str| {
        let began = Instant::now();
        let name = text(
            &farm.launch(project, &["--from", ".", "--isolation", "sandbox"], &["sh", "-c", FIX]),
            "name",
        );
        farm.cli(&["wait", &name, "--propagate-exit"]).ok();
        let took = began.elapsed();
        let log = farm.cli(&["logs", &name]).ok().stdout;
        trials.borrow_mut().extend((project == PROJECT).then(|| trial_seconds(&log).collect()));
        took
    };
    let (without, with) = in_turns(effort.seconds(ROUNDS), || time("without"), || time(PROJECT));
    let trials = &trials.into_inner()[1..];
    vec![
        Figure::new(
            "trial_beyond_checks_p50",
            median(trials.concat().into_iter()) * 1000.0 - CHECK_MS,
            "ms",
            "<= 2000 ms",
        ),
        Figure::new("trials_of_a_fix", median(trials.iter().map(|all| all.len() as f64)), "trials", ""),
        Figure::new("task_without_evidence_p50", without, "ms", ""),
        Figure::new("evidence_added_p50", with - without, "ms", ""),
    ]
}

/// How long each trial has taken, from a task's output.
pub(super) fn trial_seconds(log: &str) -> impl Iterator<Item = f64> {
    log.lines().filter_map(|line| line.trim().strip_suffix(" s)")?.rsplit_once('(')?.1.parse().ok())
}
