//! `@bot plan`, on an issue and on its pull request, and the other use of `@bot approve`.

use stratavore_test_forge::Kind;

use super::{farm, mention};

#[test]
fn nothing_is_pushed_until_a_plan_is_approved() {
    let farm = farm(Kind::GitHub);
    let repo = &farm.repo;
    let name = "web-issue-1";
    let issue = repo.open_issue("writer", "It is slow", "");
    mention(&farm, issue, "plan a cache", "run: touch early ;; say: Add a list.");
    let shown = farm.await_comment(issue, "Add a list.");
    assert!(shown.contains("`@bot approve`") && shown.contains("were discarded: early"), "{shown}");
    farm.cli(&["pr", name]).refused(5, &["no approved plan"]);

    farm.stub.teach("Fine, but with a map", "say: Add a map.");
    repo.comment("writer", issue, "Fine, but with a map");
    farm.await_comment(issue, "Add a map.");
    farm.await_pull(name, "resting", "plan waits");
    assert_eq!(repo.branches(), ["main"]);

    farm.stub.teach("I approve your last plan", "run: echo map >>cache ;; say: It has a cache.");
    repo.comment("writer", issue, "@bot approve");
    let pull = farm.await_ready(name);
    assert_eq!(repo.file(&pull.branch, "cache").unwrap(), "map\n");
    assert!(repo.file(&pull.branch, "early").is_none());

    mention(&farm, pull.number, "plan a second cache", "run: echo early >>cache ;; say: Add another map.");
    farm.await_comment(pull.number, "Add another map.");
    assert_eq!(repo.file(&pull.branch, "cache").unwrap(), "map\n");
    repo.comment("writer", pull.number, "@bot approve");
    farm.await_comment(pull.number, "Pushed ");
    assert_eq!(repo.file(&pull.branch, "cache").unwrap(), "map\nmap\n");
    assert_eq!(farm.session_names(), [name]);
}

#[test]
fn a_linked_developer_raises_the_cost_limit_with_a_comment() {
    let farm = farm(Kind::GitHub);
    farm.line("forge set web --link owner=admin");
    farm.repo.commit("writer", "main", "Limit", &[(".stratavore.yaml", "quotas: {max_cost_per_task: 5}")]);
    // Each request costs $3, and stays far below the forge's budget of tokens.
    let cached = "\"cache_creation_input_tokens\":800000,\"input_tokens\":";
    let script = "run: echo a >>made ;; run: echo b >>made ;; say: It is made.";
    farm.cli(&[
        "run",
        "--project",
        "web",
        "--name",
        "costly",
        "--pr",
        "--model",
        "claude-sonnet-4-6",
        "run: echo start >made",
    ])
    .ok();
    let pull = farm.await_ready("costly");

    farm.stub.set_fault(Some(stratavore_stub::Fault::Replace("\"input_tokens\":", cached)));
    mention(&farm, pull.number, "add two lines", script);
    assert!(farm.await_comment(pull.number, "a higher cost limit").contains("`@bot approve`"));
    farm.repo.comment("owner", pull.number, "@bot approve");
    farm.await_comment(pull.number, "Pushed ");
    assert_eq!(farm.repo.file(&pull.branch, "made").unwrap(), "start\na\nb\n");
}
