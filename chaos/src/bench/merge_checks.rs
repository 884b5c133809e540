//! Measures how soon every open pull request has a result on a target that has moved, beside the same merges and check by hand.

use std::time::Instant;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::samples::median;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use crate::bench::Figure;

const ROUNDS: usize = 3;
const SETTINGS: &str = "project: {name: web}\nchecks: {commands: ['! grep -r BAD src']}\n";

/// Returns the seconds until all have passed on it, and those of the same work by hand.
fn move_target(farm: &ForgeFarm, branches: &[String], round: usize) -> [f64; 2] {
    let tip = farm.repo.commit("writer", "main", "Move on", &[("README", &round.to_string())]);
    let began = Instant::now();
    eventually_true("a result for every pull request", TIMEOUT, || {
        farm.pulls().iter().all(|pull| {
            let check = &pull["merge_check"];
            check["commit"] == tip && check["is_current"] == true && check["result"] == "passed"
        })
    });
    let (checked, began) = (began.elapsed(), Instant::now());
    farm.laptop(&format!(
        "git fetch -q && git switch -q --detach origin/main && git merge -q --no-edit {} && ! grep -r BAD src",
        branches.join(" ")
    ));
    [checked.as_secs_f64(), began.elapsed().as_secs_f64()]
}

fn measure(pulls: usize, files: usize) -> Vec<Figure> {
    let paths = Vec::from_iter((0..files).map(|file| format!("src/module{}/file{file}", file / 16)));
    let mut contents = Vec::from_iter(paths.iter().map(|path| (path.as_str(), path.as_str())));
    contents.push((".stratavore.yaml", SETTINGS));
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &contents);
    farm.laptop(&format!("git clone -q {} .", farm.repo.git_url_as("writer")));
    let mut branches = Vec::new();
    for pull in 0..pulls {
        let (_, name) = farm.assign(&format!("Change {pull:03}"), &format!("run: echo new >src/new{pull}"));
        branches.push(format!("origin/{}", farm.await_ready(&name).branch));
    }
    let rounds = Vec::from_iter((0..ROUNDS).map(|round| move_target(&farm, &branches, round)));
    let mut figures = Vec::new();
    for (at, side) in ["checked", "by_hand"].into_iter().enumerate() {
        let name = format!("merge_checks_{pulls}_pulls_{files}_files_{side}");
        figures.push(Figure::new(name, median(rounds.iter().map(|round| round[at])), "s", ""));
    }
    figures
}

#[must_use]
pub fn run() -> Vec<Figure> {
    [measure(2, 200), measure(10, 2000)].concat()
}
