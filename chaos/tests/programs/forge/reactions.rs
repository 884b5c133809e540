//! The bot among workflows that start by themselves, also on its own writes.

use std::time::Duration;

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{App, CiState, Kind, Protection, Runners, TestForge};

/// Longer than the time that a head gets to settle, and than any job here.
const REST: Duration = Duration::from_secs(15);
const HOUR: Duration = Duration::from_secs(3600);

const TESTS: &str = "name: tests
on: pull_request
jobs:
  test: {steps: [run: sleep 1]}
  deploy: {if: github.ref == 'refs/heads/main', steps: [run: echo deployed]}
";
const TITLE: &str = "name: title
on: {pull_request: {types: [opened, synchronize, edited, ready_for_review, converted_to_draft]}}
jobs: {title: {steps: [run: sleep 3]}}
";

/// For GitHub, and for GitLab.
type Definitions = [&'static str; 2];

const SLOW: Definitions = [
    "on: [push, pull_request]
concurrency: {group: '${{ github.head_ref || github.ref_name }}', cancel-in-progress: true}
jobs:
  test: {steps: [run: sleep 3600]}
  nightly: {continue-on-error: true, steps: [run: echo no concern of the agent; exit 1]}
",
    "test: {script: sleep 3600}\nnightly: {allow_failure: true, script: echo no concern of the agent; exit 1}\n",
];
const QUICK: Definitions =
    ["on: pull_request\njobs: {test: {steps: [run: echo]}}\n", "test: {script: echo}\n"];
const GATED: Definitions = [
    "on: pull_request\njobs: {rollout: {environment: production, steps: [run: echo]}}\n",
    "rollout: {rules: [when: manual], script: echo}\nannounce: {stage: deploy, script: echo}\n",
];

/// A head gets ten seconds to settle.
fn farm(kind: Kind, files: &[(&str, &str)]) -> ForgeFarm {
    let farm = ForgeFarm::unconnected(SessionFarm::start(Plan::default(), 1), TestForge::start(kind), files);
    farm.connect("--poll 1s --ci-wait 12s", &farm.forge.token()).ok();
    farm.repo.set_runners(Runners::default());
    farm
}

/// Waits until neither the bot nor CI has done anything for a while, and returns the runs. There must be at most `runs_max`.
fn await_rest(farm: &ForgeFarm, runs_max: usize) -> Vec<String> {
    eventually("the bot and CI to rest", TIMEOUT, || {
        let runs = farm.repo.ci_runs();
        assert!(runs.len() <= runs_max, "the bot keeps starting workflows: {runs:#?}");
        let last = farm.forge.requests().into_iter().rfind(|request| request.is_write).expect("a write");
        let rests = last.at.elapsed() > REST && runs.iter().all(|run| run.ends_with(": success"));
        if rests { Ok(runs) } else { Err(format!("{last:?} {runs:?}")) }
    })
}

#[test]
fn the_bots_edits_come_to_rest_and_a_later_failure_shows_on_the_forge() {
    let farm =
        farm(Kind::GitHub, &[(".github/workflows/tests.yml", TESTS), (".github/workflows/title.yml", TITLE)]);
    let repo = &farm.repo;
    let (_, name) = farm.assign("a small change", "run: touch small");
    let pull = farm.await_ready(&name);
    let runs = await_rest(&farm, 8);
    let count = |activity: &str| runs.iter().filter(|run| run.contains(activity)).count();
    assert!(count(".edited") > 0, "the story needs an edit by the bot: {runs:#?}");
    assert_eq!((count(".ready_for_review"), count(".converted_to_draft")), (1, 0), "{runs:#?}");
    let rested = farm.await_ready(&name);
    assert!(!rested.is_draft && rested.body.contains("deploy"), "{rested:?}");

    farm.stub.teach("it broke in the night", "run: touch mended");
    repo.run_job(&pull.head, "late", CiState::Failed, "it broke in the night");
    farm.await_comment(pull.number, "no longer ready");
    eventually_true("a draft on the forge", TIMEOUT, || {
        repo.ci_runs().iter().any(|run| run.contains(".converted_to_draft"))
    });
    eventually_true("the agent's fix", TIMEOUT, || repo.file(&pull.branch, "mended").is_some());
    farm.await_pull(&name, "ready", &repo.head(&pull.branch).unwrap());
    await_rest(&farm, runs.len() + 8);
    assert!(!repo.pull(pull.number).is_draft);
    assert_eq!(farm.session(&name)["turns"], 2);
    farm.forge.assert_conforms();
}

#[test]
fn only_what_code_can_fix_wakes_the_agent_on_github() {
    only_what_code_can_fix_wakes_the_agent(Kind::GitHub);
}

#[test]
fn only_what_code_can_fix_wakes_the_agent_on_gitlab() {
    only_what_code_can_fix_wakes_the_agent(Kind::GitLab);
}

/// Changes the repository's CI, and asks for a change. Returns the name of its session.
fn begin(farm: &ForgeFarm, title: &str, [github, gitlab]: Definitions, runners: Runners) -> String {
    let file = match farm.forge.kind() {
        Kind::GitLab => (".gitlab-ci.yml", gitlab),
        _ => (".github/workflows/ci.yml", github),
    };
    farm.repo.set_runners(Runners::default());
    farm.repo.commit("writer", "main", "Change CI", &[file]);
    farm.repo.set_runners(runners);
    farm.assign(title, &format!("run: touch {title}")).1
}

fn only_what_code_can_fix_wakes_the_agent(kind: Kind) {
    let farm = &farm(kind, &super::FILES);
    let (repo, is_github) = (&farm.repo, kind == Kind::GitHub);
    let late = Runners { delay: Duration::from_secs(5), apps: vec![App::PASSING], ..Runners::default() };
    let name = begin(farm, "belated", SLOW, late);
    let pull = farm.await_draft(&name);
    // The app has passed long before the run appears, and the run goes on after the head has settled.
    let opened = std::time::Instant::now();
    eventually_true("the head to settle", TIMEOUT, || {
        assert!(repo.pull(pull.number).is_draft, "ready before its tests: {:?}", repo.ci_runs());
        opened.elapsed() > REST
    });
    repo.skip_ci_time(HOUR);
    farm.await_pull(&name, "ready", "but CI allows that");
    if is_github {
        assert!(repo.ci_runs().iter().any(|run| run.ends_with("push: cancelled")));
        farm.await_pull(&name, "ready", "cancelled in favour of another run");
    }
    eventually_true("the description to name the job", TIMEOUT, || {
        repo.pull(pull.number).body.contains("nightly")
    });
    let mut names = vec![name];

    let none = Runners::default;
    let either = |github, gitlab| if is_github { github } else { gitlab };
    for (title, definitions, runners, reason) in [
        (
            "unpaid",
            QUICK,
            Runners { lack_minutes: true, ..none() },
            either("spending limit", "ci_quota_exceeded"),
        ),
        ("unknown", QUICK, Runners { apps: vec![App::VERCEL_REFUSING], ..none() }, "must have access"),
        (
            "distrusted",
            QUICK,
            Runners { distrust_author: true, ..none() },
            either("to allow", "identity verification"),
        ),
        ("gated", GATED, Runners { protection: Some(Protection::Reviewers), ..none() }, "rollout"),
    ] {
        let name = begin(farm, title, definitions, runners);
        let number = farm.await_pull(&name, "stuck", reason)["number"].as_u64().unwrap();
        farm.await_comment(number, reason);
        assert!(repo.pull(number).is_draft, "{title}");
        names.push(name);
    }
    repo.approve_ci();
    farm.await_ready(names.last().unwrap());
    for name in &names {
        assert_eq!(farm.session(name)["turns"], 1, "{name}");
    }
    assert!(!farm.has_model_read("no concern of the agent\\n"));
    farm.forge.assert_conforms();
}
