//! Measures how soon five dependent steps are merged as a stack, beside starting each after the previous merge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Kind, TestForge};

use crate::bench::Figure;

const STEPS: usize = 5;
const TURN_SECONDS: u64 = 20;
/// From when a pull request is first ready. Several are reviewed at once.
const REVIEW: Duration = Duration::from_secs(60);
const SETTINGS: &str = "project: {name: web}\nchecks: {commands: ['! grep -r BAD src']}\n";

fn measure(side: &str, is_stacked: bool) -> [Figure; 2] {
    let files = [(".stratavore.yaml", SETTINGS), ("src/first", "first\n")];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    // Checks would get this key, so no check run could take their place.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.line("secrets remove OPENAI_API_KEY --project web");
    let began = Instant::now();
    let (mut launched, mut merged) = (0, 0);
    let (mut ready_at, mut heads) = (BTreeMap::new(), BTreeSet::new());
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
            heads.extend(pull["pushed"].as_str().map(String::from));
            let Some(number) = pull["number"].as_u64().filter(|_| pull["state"] == "ready") else { continue };
            let is_reviewed = ready_at.entry(number).or_insert_with(Instant::now).elapsed() >= REVIEW;
            if is_reviewed && pull["base"] == "main" && pull["session"] == format!("step-{merged}") {
                farm.repo.squash("writer", number);
                merged += 1;
            }
        }
        merged == STEPS
    });
    [
        Figure::new(format!("five_steps_{side}"), began.elapsed().as_secs_f64(), "s", ""),
        // Each starts CI once.
        Figure::new(format!("five_steps_{side}_pushes"), heads.len() as f64, "pushes", ""),
    ]
}

#[must_use]
pub fn run() -> Vec<Figure> {
    measure("stacked", true).into_iter().chain(measure("one_by_one", false)).collect()
}
