//! `@bot plan`, on an issue and on its pull request.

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
    assert!(shown.contains("`@bot approve`") && shown.contains("changed files while it planned"), "{shown}");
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

    mention(&farm, pull.number, "plan a second cache", "run: echo early >>cache ;; say: Add another map.");
    farm.await_comment(pull.number, "Add another map.");
    assert_eq!(repo.file(&pull.branch, "cache").unwrap(), "map\n");
    repo.comment("writer", pull.number, "@bot approve");
    farm.await_comment(pull.number, "Pushed ");
    assert_eq!(repo.file(&pull.branch, "cache").unwrap(), "map\nearly\nmap\n");
    assert_eq!(farm.session_names(), [name]);
}
