//! The fakes run the CI that a repository defines, and the client reads all that it takes to judge the results.

use std::time::Duration;

use stratavore_forge::{CiJob, CiState, Forge, Kind, Update};
use stratavore_test_forge::{App, Protection, ReviewState, Runners};

use crate::{Setup, client_with, new_pull};

const MINUTE: Duration = Duration::from_secs(60);
const TEST: &str = "on: pull_request\njobs: {test: {steps: [run: sleep 60]}}";
const GATED: &str = "on: pull_request\njobs: {ship: {environment: production, steps: [run: echo]}}";

/// The bot opens a pull request in a repository with this definition. Also returns its head.
async fn open(kind: Kind, definition: &str, runners: Runners) -> (Setup, String) {
    let setup = Setup::new(kind);
    let file = match kind {
        Kind::GitLab => (".gitlab-ci.yml", definition.to_owned()),
        _ => (".github/workflows/ci.yml", format!("name: ci\n{definition}")),
    };
    setup.repo.commit("owner", "main", "add CI", &[(file.0, &file.1)]);
    setup.repo.set_runners(runners);
    let head = setup.repo.commit("bot", "fix", "mend", &[("a.txt", "1\n")]);
    setup.client.open_pull_request(&new_pull("fix")).await.unwrap();
    (setup, head)
}

/// Such as `lint Failed, allowed` or `ship Blocked (environment production)`, in the order of the names.
async fn read(client: &dyn Forge, commit: &str) -> String {
    let describe = |job: &CiJob| {
        let is_allowed =
            job.state == CiState::Failed && (job.may_fail || job.run_state == Some(CiState::Passed));
        let summary = job.summary.as_ref().map(|summary| format!(" ({summary:.40})")).unwrap_or_default();
        format!("{} {:?}{}{summary}", job.key.name, job.state, if is_allowed { ", allowed" } else { "" })
    };
    let mut all = Vec::from_iter(client.ci_jobs(commit).await.unwrap().iter().map(describe));
    all.sort();
    all.join("; ")
}

/// A definition, and what is read at once, after a minute and a half, and as long after a person has approved what waits.
type Case = (&'static str, Runners, [&'static str; 3]);

async fn assert_cases(kind: Kind, cases: impl IntoIterator<Item = Case>) {
    for (definition, runners, expected) in cases {
        let context = format!("{definition}\n{runners:?}");
        let (Setup { repo, client, .. }, head) = &open(kind, definition, runners).await;
        let at_once = read(&**client, head).await;
        repo.skip_ci_time(MINUTE * 3 / 2);
        let later = read(&**client, head).await;
        repo.approve_ci();
        repo.skip_ci_time(MINUTE * 3 / 2);
        assert_eq!([at_once, later, read(&**client, head).await], expected, "{context}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn github_shows_what_is_late_allowed_or_superseded() {
    let none = Runners::default;
    let cases = [
        (
            TEST,
            Runners { delay: MINUTE, apps: vec![App::PASSING], ..none() },
            [
                "DCO Passed (Signed off)",
                "DCO Passed (Signed off); test Running",
                "DCO Passed (Signed off); test Passed",
            ],
        ),
        (
            "on: pull_request
jobs:
  lint: {continue-on-error: true, steps: [run: exit 1]}
  test: {needs: lint, steps: [run: sleep 60]}",
            none(),
            [
                "lint Failed; test Running",
                "lint Failed, allowed; test Passed",
                "lint Failed, allowed; test Passed",
            ],
        ),
        (
            "on: pull_request
jobs:
  build: {steps: [run: sleep 60; test -e missing]}
  test: {needs: build, steps: [run: echo]}
  tidy: {needs: [test], if: always(), steps: [run: test -e a.txt]}",
            none(),
            [
                "build Running",
                "build Failed (Process completed with exit code 1.); test Skipped; tidy Passed",
                "build Failed (Process completed with exit code 1.); test Skipped; tidy Passed",
            ],
        ),
        (
            "on: [push, pull_request]
concurrency: {group: '${{ github.head_ref || github.ref_name }}', cancel-in-progress: true}
jobs: {test: {steps: [run: sleep 60]}}",
            none(),
            [
                "test Cancelled (Canceling since a higher priority waitin); test Running",
                "test Cancelled (Canceling since a higher priority waitin); test Passed",
                "test Cancelled (Canceling since a higher priority waitin); test Passed",
            ],
        ),
        (
            "on: [push, pull_request]\nconcurrency: {group: one}\njobs: {test: {steps: [run: sleep 60]}}",
            none(),
            ["test Running; workflow Running", "test Passed; test Running", "test Passed; test Passed"],
        ),
        (
            "on: pull_request\njobs: {test: {timeout-minutes: 2, steps: [run: sleep 999]}}",
            none(),
            ["test Running", "test Running", "test Cancelled (The job has exceeded the maximum executi)"],
        ),
        (
            "on: pull_request\njobs: {test: {needs: nothing}}",
            none(),
            ["workflow Failed (It has not started any job. .github/work)"; 3],
        ),
    ];
    assert_cases(Kind::GitHub, cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn github_shows_what_needs_a_person() {
    let none = Runners::default;
    let waiting = "ship Blocked (environment production)";
    let cases = [
        (
            GATED,
            Runners { protection: Some(Protection::Reviewers), ..none() },
            [waiting, waiting, "ship Passed"],
        ),
        (
            GATED,
            Runners { protection: Some(Protection::Timer { minutes: 1 }), ..none() },
            ["ship Running", "ship Passed", "ship Passed"],
        ),
        (
            TEST,
            Runners { distrust_author: true, ..none() },
            ["workflow Blocked", "workflow Blocked", "test Passed"],
        ),
        (
            TEST,
            Runners { lack_minutes: true, ..none() },
            ["test Failed (The job was not started because recent a)"; 3],
        ),
        (TEST, Runners { are_offline: true, ..none() }, ["test Running"; 3]),
        (
            "on: {push: {branches: [main]}}\njobs: {test: {steps: [run: echo]}}",
            Runners { apps: vec![App::VERCEL_REFUSING], ..none() },
            ["Vercel Failed (Git author must have access to the proje)"; 3],
        ),
    ];
    assert_cases(Kind::GitHub, cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gitlab_shows_the_same_in_its_own_way() {
    let (none, test) = (Runners::default, "test: {script: sleep 60}");
    let cases = [
        (
            test,
            Runners { delay: MINUTE, apps: vec![App::PASSING], ..none() },
            [
                "DCO Passed (Signed off)",
                "DCO Passed (Signed off); test Running",
                "DCO Passed (Signed off); test Passed",
            ],
        ),
        (
            "lint: {stage: build, allow_failure: true, script: exit 1}\ntest: {script: echo}\nextra: {when: manual, script: echo}",
            none(),
            ["lint Failed, allowed (script_failure); test Passed"; 3],
        ),
        (
            "lint: {stage: build, script: exit 1}\ntest: {script: echo}",
            none(),
            ["lint Failed (script_failure)"; 3],
        ),
        (
            "ship: {rules: [when: manual], script: echo}",
            none(),
            ["ship Blocked; ship Blocked", "ship Blocked; ship Blocked", "ship Passed; ship Passed"],
        ),
        (test, Runners { lack_minutes: true, ..none() }, ["test Failed (ci_quota_exceeded)"; 3]),
        (
            test,
            Runners { distrust_author: true, ..none() },
            ["pipeline Failed (The pipeline was not started. On GitLab.)"; 3],
        ),
        (
            "test: {rules: [if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH], script: echo}",
            Runners { apps: vec![App::VERCEL_REFUSING], ..none() },
            ["Vercel Failed (Git author must have access to the proje)"; 3],
        ),
        (
            "test: {stage: none, script: echo}",
            none(),
            ["pipeline Failed (test job: chosen stage none does not exi); pipeline Failed (test job: chosen stage none does not exi)";
                3],
        ),
    ];
    assert_cases(Kind::GitLab, cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_check_runs_still_sees_that_a_job_never_started_and_a_rerun_mends_it() {
    let (Setup { forge, repo, client }, head) =
        &open(Kind::GitHub, TEST, Runners { lack_minutes: true, ..Runners::default() }).await;
    let fine_grained = client_with(repo, forge.token_with("bot", &[]));
    assert_eq!(read(&*fine_grained, head).await, "test Failed (The job was not started. Its page on Git)");
    repo.set_runners(Runners::default());
    let run = client.ci_jobs(head).await.unwrap()[0].run.unwrap();
    client.update(&Update::Rerun { run }).await.unwrap();
    repo.skip_ci_time(MINUTE);
    assert_eq!(read(&*fine_grained, head).await, "test Passed");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_of_the_bot_starts_the_workflows_that_listen_to_it() {
    let definition = "on:
  pull_request: {types: [opened, synchronize, edited, labeled, assigned, review_requested, ready_for_review, converted_to_draft]}
  pull_request_target: {types: [synchronize]}
  pull_request_review:
  issue_comment:
jobs: {test: {steps: [run: echo]}}";
    let (Setup { repo, client, .. }, _) = &open(Kind::GitHub, definition, Runners::default()).await;
    let pull = stratavore_forge::ThreadId::pull_request(1);
    client.edit_description(1, "Other").await.unwrap();
    client.mark_ready(1).await.unwrap();
    client.mark_draft(1, "main").await.unwrap();
    client.update(&Update::Assign { number: 1, login: "writer".into() }).await.unwrap();
    client.update(&Update::RequestReview { number: 1, reviewer: "writer".into() }).await.unwrap();
    let comment = client.comment(pull, "One").await.unwrap();
    client.edit_comment(pull, comment, "Two").await.unwrap();
    repo.label("bot", 1, "agent");
    repo.review("writer", 1, ReviewState::Approved, "", &[]);
    repo.commit("bot", "fix", "more", &[]);
    // With a conflict, only `pull_request_target` is left.
    repo.commit("owner", "main", "conflict", &[("a.txt", "other\n")]);
    repo.commit("bot", "fix", "still more", &[]);
    let expected = [
        "pull_request.opened",
        "pull_request.edited",
        "pull_request.ready_for_review",
        "pull_request.converted_to_draft",
        "pull_request.assigned",
        "pull_request.review_requested",
        "issue_comment.created",
        "issue_comment.edited",
        "pull_request.labeled",
        "pull_request_review.submitted",
        "pull_request.synchronize",
        "pull_request_target.synchronize",
        "pull_request_target.synchronize",
    ];
    assert_eq!(repo.ci_runs(), expected.map(|event| format!("ci {event}: success")));
}

#[tokio::test(flavor = "multi_thread")]
async fn on_gitlab_only_a_commit_starts_a_pipeline_and_cancels_what_is_interruptible() {
    for (is_interruptible, first) in [(true, "canceled"), (false, "running")] {
        let definition = format!("test: {{interruptible: {is_interruptible}, script: sleep 600}}");
        let (Setup { repo, client, .. }, _) = &open(Kind::GitLab, &definition, Runners::default()).await;
        client.edit_description(1, "Other").await.unwrap();
        client.mark_ready(1).await.unwrap();
        repo.commit("bot", "fix", "more", &[]);
        assert_eq!(repo.ci_runs(), [first, "running"].map(|status| format!("pipeline push: {status}")));
    }
}
