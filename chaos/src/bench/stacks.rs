//! Measures how soon five dependent steps are merged as a stack, beside starting each after the previous merge.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Runners, TestForge};

use crate::bench::Figure;

const STEPS: usize = 5;
const TURN_SECONDS: u64 = 20;
/// From when a pull request is first ready. Several are reviewed at once.
const REVIEW: Duration = Duration::from_secs(60);
const SETTINGS: &str = "project: {name: web}\nchecks: {commands: ['! grep -r BAD src']}\n";
/// It runs for pull requests into any branch.
const WORKFLOW: &str =
    "name: test\non: pull_request\njobs: {test: {runs-on: any, steps: [{run: echo passed}]}}\n";

fn measure(side: &str, is_stacked: bool) -> [Figure; 3] {
    let files =
        [(".stratavore.yaml", SETTINGS), (".github/workflows/test.yml", WORKFLOW), ("src/first", "first\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    farm.repo.set_runners(Runners::default());
    // Checks would get this key, so no check run could take their place.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.line("secrets remove OPENAI_API_KEY --project web");
    let began = Instant::now();
    let (mut launched, mut merged) = (0, 0);
    let mut ready_at = BTreeMap::new();
    eventually_true("all steps to be merged", Duration::from_mins(20), || {
        while launched < STEPS && (is_stacked || launched == merged) {
            let (name, task) = (
                format!("step-{launched}"),
                format!("run: sleep {TURN_SECONDS}; echo new >src/step{launched}"),
            );
            let after = (is_stacked && launched > 0).then(|| format!("--after=step-{}", launched - 1));
            let words = ["run", "-d", "--pr", "--project", "web", "--name", &name, &task];
            farm.cli(&Vec::from_iter(words.into_iter().chain(after.as_deref()))).ok();
            launched += 1;
        }
        for pull in farm.pulls() {
            let Some(number) = pull["number"].as_u64().filter(|_| pull["state"] == "ready") else { continue };
            let is_reviewed = ready_at.entry(number).or_insert_with(Instant::now).elapsed() >= REVIEW;
            if is_reviewed && pull["base"] == "main" && pull["session"] == format!("step-{merged}") {
                farm.repo.squash("writer", number);
                merged += 1;
            }
        }
        merged == STEPS
    });
    let seconds = began.elapsed().as_secs_f64();
    assert!((0..STEPS).all(|step| farm.repo.file("main", &format!("src/step{step}")).is_some()));
    let requests = farm.forge.requests();
    let pushes = requests.iter().filter(|request| request.path.ends_with("/git-receive-pack")).count();
    [
        Figure::new(format!("five_steps_{side}"), seconds, "s", if is_stacked { "at most 240" } else { "" }),
        Figure::new(format!("five_steps_{side}_pushes"), pushes as f64, "pushes", ""),
        Figure::new(format!("five_steps_{side}_ci_runs"), farm.repo.ci_runs().len() as f64, "runs", ""),
    ]
}

/// Both sides mostly wait, so they run at the same time, each in its own cluster.
#[must_use]
pub fn run() -> Vec<Figure> {
    std::thread::scope(|scope| {
        let baseline = scope.spawn(|| measure("one_by_one", false));
        let stacked = measure("stacked", true);
        stacked.into_iter().chain(baseline.join().expect("the baseline")).collect()
    })
}
