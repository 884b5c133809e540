//! Measures how soon five dependent steps are merged as a stack, beside starting each after the previous merge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{CiState, Kind, Repo, TestForge};

use crate::bench::Figure;

const STEPS: usize = 5;
const TURN_SECONDS: u64 = 20;
/// From when a pull request is first ready. Several are reviewed at once.
const REVIEW: Duration = Duration::from_secs(60);
const SETTINGS: &str = "project: {name: web}\nchecks: {commands: ['! grep -r BAD src']}\n";
const WORKFLOW: &str = "on: pull_request\njobs: {test: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n";

/// Gitea decides which runs there are. It has no runner, so this passes them at once.
fn pass_ci(repo: &Repo, commit: &str) {
    let all = repo.api("writer", "GET", &format!("/commits/{commit}/status"), Value::Null);
    for status in all["statuses"].as_array().into_iter().flatten() {
        let name = status["context"].as_str().unwrap_or_default();
        if status["status"] == "pending" && name.ends_with("(pull_request)") {
            repo.post_ci(commit, name, CiState::Passed, "");
        }
    }
}

fn measure(side: &str, is_stacked: bool) -> [Figure; 3] {
    let files =
        [(".stratavore.yaml", SETTINGS), (".gitea/workflows/ci.yml", WORKFLOW), ("src/first", "first\n")];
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
            if let Some(commit) = pull["pushed"].as_str().filter(|commit| !commit.is_empty()) {
                heads.insert(commit.to_owned());
                if pull["state"] != "ready" && pull["state"] != "merged" {
                    pass_ci(&farm.repo, commit);
                }
            }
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
    let runs = farm.repo.api("owner", "GET", "/actions/runs", Value::Null)["total_count"].as_f64();
    [
        Figure::new(format!("five_steps_{side}"), seconds, "s", ""),
        Figure::new(format!("five_steps_{side}_ci_runs"), runs.expect("a count"), "runs", ""),
        Figure::new(format!("five_steps_{side}_pushes"), heads.len() as f64, "pushes", ""),
    ]
}

#[must_use]
pub fn run() -> Vec<Figure> {
    measure("stacked", true).into_iter().chain(measure("one_by_one", false)).collect()
}
