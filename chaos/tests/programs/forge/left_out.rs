//! What a pull request gets of a task whose setup edits files, and whose work git would not commit.

use stratavore_test_forge::Kind;

use super::farm;

#[test]
fn a_pull_request_has_a_repaired_nested_repository_and_none_of_the_setups_edits() {
    let farm = farm(Kind::GitHub);
    let settings = "workspace: {setup: echo setup >npm.lock; touch generated}\nchecks: test -f gen/code";
    farm.repo.commit(
        "writer",
        "main",
        "Set up",
        &[(".stratavore.yaml", settings), ("npm.lock", "committed\n")],
    );
    farm.stub.teach("would not have all of your work", "run: rm -rf gen/.git ;; say: Repaired.");
    let nested = "git init -q gen; (cd gen; touch code; git add .; git commit -qm gen)";
    for (title, script) in [("Leave it", "true"), ("Commit it", "git add -A; git commit -qm own")] {
        let (issue, session) = farm.assign(title, &format!("run: {nested}; {script} ;; say: Done."));
        let pull = farm.await_ready(&session);
        assert_eq!(farm.repo.files(&pull.branch), [".stratavore.yaml", "README", "gen/code", "npm.lock"]);
        assert_eq!(farm.repo.file(&pull.branch, "npm.lock").unwrap(), "committed\n");
        for thread in [issue, pull.number] {
            farm.await_comment(thread, "npm.lock");
        }
    }
}
