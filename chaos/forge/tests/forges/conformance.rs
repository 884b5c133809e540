//! `make check-forge` against the fakes. What it cannot try, it must not count as fine.

use std::time::Duration;

use serde_json::json;
use stratavore_test_forge::conformance::{Report, Target};
use stratavore_test_forge::{Kind, Protection, Reply, Runners};

use crate::Setup;

/// With the recommended token, and a second one for workflows.
fn target(Setup { forge, repo, .. }: &Setup) -> Target {
    Target {
        workflow_token: (forge.kind() == Kind::GitHub)
            .then(|| forge.token_with("writer", &["repo", "workflow"])),
        patience: Duration::from_secs(30),
        ..Target::new(&repo.git_url(), &forge.token())
    }
}

fn has(lines: &[String], words: &str) -> bool {
    lines.iter().any(|line| line.contains(words))
}

/// Whatever the forge is like, so many things are not tried.
const NEVER_TRIED: usize = 3;

#[test]
fn github_has_no_difference() {
    let setup = &Setup::new(Kind::GitHub);
    let delay = Duration::from_secs(1);
    setup.repo.set_runners(Runners { delay, protection: Some(Protection::Reviewers), ..Runners::default() });
    setup.repo.add_rule("main", json!({"type": "required_linear_history"}));
    let report = target(setup).check();
    assert!(report.differences.is_empty() && report.not_tried.len() == NEVER_TRIED, "{report:#?}");
    for words in [
        "after a merge",
        "continue-on-error",
        "annotation",
        "approval",
        "`edited`",
        "linear history",
        "blocks it",
        "a new pull request",
    ] {
        assert!(has(&report.held, words), "{words}");
    }
}

#[test]
fn gitlab_has_no_difference() {
    let setup = &Setup::new(Kind::GitLab);
    setup.repo.set_runners(Runners { delay: Duration::from_secs(1), ..Runners::default() });
    let report = target(setup).check();
    assert!(report.differences.is_empty() && report.not_tried.len() == NEVER_TRIED, "{report:#?}");
    for words in ["allow_failure", "manual job", "interruptible", "merge methods", "stays open"] {
        assert!(has(&report.held, words), "{words}");
    }
}

#[test]
fn a_forge_that_behaves_otherwise_differs() {
    let setup = &Setup::new(Kind::GitHub);
    setup.forge.configure(|options| options.has_drafts = false);
    setup.repo.set_runners(Runners::default());
    setup
        .forge
        .intercept(|request| request.path.ends_with("/annotations").then(|| Reply::json(200, &json!([]))));
    let report = target(setup).check();
    assert_eq!(report.differences, ["a draft with a new title stays one", "an annotation says why"]);
    for words in ["no required reviewers", "as a draft", "linear history"] {
        assert!(has(&report.not_tried, words) && !has(&report.held, words), "{words}: {report:#?}");
    }
}

#[test]
fn what_the_token_or_the_plan_prevents_is_not_tried() {
    let none = Runners::default;
    let assert_untried = |report: Report, reason: &str| {
        assert!(report.differences.is_empty() && has(&report.not_tried, reason), "{reason}: {report:#?}");
        assert!(!has(&report.held, "reads as passed"), "{reason}");
    };
    for (kind, runners, reason) in [
        (Kind::GitHub, None, "Is CI turned on"),
        (Kind::GitHub, Some(Runners { are_offline: true, ..none() }), "have a runner"),
        (Kind::GitHub, Some(Runners { lack_minutes: true, ..none() }), "spending limit"),
        (Kind::GitHub, Some(Runners { distrust_author: true, ..none() }), "must approve"),
        (Kind::GitLab, None, "Is CI turned on"),
        (Kind::GitLab, Some(Runners { are_offline: true, ..none() }), "have a runner"),
        (Kind::GitLab, Some(Runners { lack_minutes: true, ..none() }), "ci_quota_exceeded"),
        (Kind::GitLab, Some(Runners { distrust_author: true, ..none() }), "identity verification"),
    ] {
        let setup = &Setup::new(kind);
        if let Some(runners) = runners {
            setup.repo.set_runners(runners);
        }
        assert_untried(Target { patience: Duration::from_secs(1), ..target(setup) }.check_branches(), reason);
    }
    let setup = &Setup::new(Kind::GitHub);
    setup.repo.set_runners(none());
    assert_untried(Target { workflow_token: None, ..target(setup) }.check_branches(), "FORGE_WORKFLOW_TOKEN");

    let setup = &Setup::new(Kind::GitHub);
    setup.repo.set_runners(none());
    let token = setup.forge.token_with("bot", &["repo", "workflow"]);
    let report = Target { token, workflow_token: None, ..target(setup) }.check_branches();
    assert!(report.differences.is_empty() && has(&report.not_tried, "has that right"), "{report:#?}");
    assert!(has(&report.held, "continue-on-error"));
}
