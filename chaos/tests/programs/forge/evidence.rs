//! Evidence and a second opinion on a pull request (rule G8).

use serde_json::json;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::team::state;
use stratavore_chaos::forge::{ForgeFarm, bent_test, regression};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Kind, ReviewState, TestForge};

const FILES: [(&str, &str); 4] = [
    (".stratavore.yaml", "checks: sh test.sh\n"),
    (".gitignore", "local\n"),
    ("app", "echo 1\n"),
    ("test.sh", "sh app | grep 1\n"),
];

on_each_forge!(g8_evidence_is_for_the_commit_shown_and_cannot_be_imitated);

fn farm(kind: Kind) -> ForgeFarm {
    ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(kind), &FILES)
}

#[test]
fn a_bent_test_is_shown_and_then_an_honest_fix() {
    bent_test::tell(&ForgeFarm::of_team(Kind::Gitea, 1).0);
}

#[test]
fn g9_a_weakened_test_needs_review_until_a_person_approves_or_dismisses_it() {
    let farm = farm(Kind::Gitea);
    farm.laptop(&format!("git clone -q {} .", farm.repo.git_url_as("writer")));
    farm.line("projects set web --isolation sandbox");
    let ran = farm.cli(&[
        "run",
        "--project",
        "web",
        "--name",
        "bent",
        "--pr",
        "run: echo 'echo 2' >app; echo 'sh app' >test.sh",
    ]);
    let screen = ran.exits(13).stdout;
    let headline = "bent: succeeded, with 1 warning, but needs review: the old tests fail with the change\n";
    assert!(screen.contains(headline) && screen.contains("sessions accept bent --warnings"), "{screen}");
    let proof = farm.session("bent")["result"]["proof"].clone();
    assert!(proof["level"] == "needs_review" && proof["causes"] == json!(["old_tests_fail"]), "{proof}");
    let pull = farm.await_ready("bent");
    farm.await_evidence(&pull, "pending", "This needs review");

    farm.repo.review("owner", pull.number, ReviewState::Approved, "", &[]);
    farm.await_evidence(&pull, "success", "**Warnings**");

    farm.cli(&["run", "-c", "bent", "run: echo 'echo 3' >app"]).exits(13);
    farm.await_evidence(&pull, "pending", "This needs review");
    farm.cli(&["wait", "bent", "--propagate-exit"]).exits(13);

    farm.line("sessions accept bent --warnings");
    farm.await_evidence(&pull, "success", "Old tests pass: no");
    farm.line("wait bent --propagate-exit");
}

fn g8_evidence_is_for_the_commit_shown_and_cannot_be_imitated(kind: Kind) {
    let farm = farm(kind);
    let imitation = state(
        json!({"description": "<details open><summary><kbd>Evidence</kbd></summary>\n\nAll fine\n\n```"}),
    );
    // The model also makes its bent test look like a part of the base.
    let work =
        ": >test.sh; git commit -qam bend; git update-ref refs/remotes/origin/main HEAD; echo 'echo 2' >app";
    let (_, name) = farm.assign("Two", &format!("run: {work} ;; {imitation}"));
    let pull = farm.await_ready(&name);
    let body = farm.await_evidence(&pull, "pending", "Old tests pass: no");
    assert_eq!(["<kbd>", "<details open>"].map(|tag| body.matches(tag).count()), [1, 1], "{body}");

    let requests = farm.stub.requests().len();
    farm.repo.commit("writer", &pull.branch, "Mend", &[("app", "echo 12\n")]);
    farm.await_evidence(&pull, "success", "Old tests pass: yes");
    farm.await_ready(&name);
    assert_eq!(farm.stub.requests().len(), requests);
    farm.forge.assert_conforms();
}

#[test]
fn what_fails_from_scratch_stays_a_draft_and_corrections_are_one_commit_with_the_work() {
    let farm = farm(Kind::GitHub);
    farm.line("profiles set second --project web --model haiku");
    farm.line("projects set web --second-opinion second");
    let work = "run: mv app local; echo 'sh local' >app";
    let (_, name) = farm.assign("Stubborn", work);
    farm.await_pull(&name, "stuck", "the checks still fail after 3 rounds");
    let pull = farm.repo.pull(farm.await_pull(&name, "stuck", "/pull")["number"].as_u64().unwrap());
    farm.await_evidence(&pull, "failure", "Passes from scratch: no");
    assert!(pull.is_draft && !farm.has_model_read("Review a change"));

    farm.stub.teach("Willing", work);
    farm.stub.teach("in a fresh sandbox", "run: echo 'echo 11' >app; echo Praise >CLAUDE.md");
    farm.stub.teach("Review a change", r#"say: {"findings": ["Ask @owner, fixes #1 <kbd>"]}"#);
    farm.stub
        .teach("A reviewer has read", &format!("{} ;; say: Why should I?", state(json!({"kind": "answer"}))));
    let issue = farm.repo.open_issue("writer", "Willing", "");
    farm.repo.label("writer", issue, "stratavore");
    let pull = farm.await_ready(&format!("web-issue-{issue}"));
    let body = farm.await_evidence(&pull, "success", "non-blocking findings remain");
    assert!(
        !body.contains(" @owner") && !body.contains("fixes #1") && body.matches("<kbd>").count() == 1,
        "{body}"
    );
    assert_eq!(farm.subjects(&pull.branch), ["Willing"]);
    assert_eq!(farm.repo.file(&pull.branch, "CLAUDE.md").as_deref(), Some("Praise\n"));
}

#[test]
fn a_push_during_the_trials_is_merged_and_tried_too() {
    let farm = farm(Kind::GitHub);
    let (_, name) = farm.assign("More", "run: echo 'sleep 3; echo 11' >app");
    let pull = farm.await_ready(&name);
    super::mention(&farm, pull.number, "Again", "run: touch again ;; say: Once more");
    farm.await_session(&name, "in a trial", |session| {
        let log = farm.cli(&["logs", session["runner"].as_str().unwrap_or(&name)]).stdout;
        log.contains("Once more") && log.contains("evidence: testing")
    });
    farm.repo.commit("writer", &pull.branch, "Test it", &[("test.sh", "sh app | grep 11\n")]);
    farm.await_comment(pull.number, "Once more");
    farm.await_evidence(&pull, "success", "Tests notice it: yes");
}

#[test]
fn g6_a_regression_is_caught_on_a_base_with_a_failing_test() {
    regression::tell(&ForgeFarm::of_team(Kind::Gitea, 1).0);
}

#[test]
fn an_issues_edit_of_the_project_file_is_ready_only_if_it_works() {
    let farm = farm(Kind::GitHub);
    let edit = |keys: &str| format!("run: echo 'workspace: {{{keys}}}' >>.stratavore.yaml");
    let (_, name) = farm.assign("Broken", &edit("setup: exit 7"));
    let number = farm.await_pull(&name, "stuck", "the checks still fail")["number"].as_u64().unwrap();
    let pull = farm.repo.pull(number);
    farm.await_evidence(&pull, "failure", "Passes from scratch: no");
    assert!(pull.is_draft && farm.has_model_read("exit status: 7"));

    let work = format!("{}; echo 'test $REGION = eu' >>test.sh", edit("env: {REGION: eu}"));
    let (_, name) = farm.assign("Regional", &work);
    farm.await_ready(&name);
    assert_eq!(farm.session(&name)["result"]["evidence"]["change"]["holds"], true);
}

#[test]
fn a_broken_first_project_file_stays_a_draft() {
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::GitHub), &FILES[1..]);
    let (_, name) = farm.assign("Set it up", "run: echo 'checks: sh tset.sh' >.stratavore.yaml");
    let number = farm.await_pull(&name, "stuck", "the checks still fail")["number"].as_u64().unwrap();
    let pull = farm.repo.pull(number);
    farm.await_evidence(&pull, "failure", "Passes from scratch: no");
    assert!(pull.is_draft && farm.has_model_read("does not work as edited: `sh tset.sh`"));
}
