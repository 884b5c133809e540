//! The repository's branches change after the forge was connected.

use serde_json::json;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_test_forge::Kind;

use super::farm;

fn rename_default_branch(farm: &ForgeFarm, old: &str, new: &str) {
    farm.repo.api("owner", "POST", "/branches", json!({"new_branch_name": new, "old_branch_name": old}));
    farm.repo.api("owner", "PATCH", "", json!({"default_branch": new}));
    farm.repo.delete_branch("owner", old);
}

#[test]
fn work_goes_into_the_default_branch_as_it_is_named_now() {
    let farm = farm(Kind::Gitea);
    rename_default_branch(&farm, "main", "trunk");
    let (_, session) = farm.assign("Add a note", "run: echo note >note");
    assert_eq!(farm.await_ready(&session).base, "trunk");

    rename_default_branch(&farm, "trunk", "stable");
    farm.cli(&["run", "--project", "web", "-d", "--name", "launched", "--pr", "run: echo a >a"]).ok();
    assert_eq!(farm.await_ready("launched").base, "stable");

    farm.cli(&["run", "--project", "web", "--name", "later", "run: echo b >b"]).ok();
    rename_default_branch(&farm, "stable", "release");
    farm.line("pr later");
    assert_eq!(farm.await_ready("later").base, "release");
}

#[test]
fn connecting_names_a_branch_that_is_in_the_way_of_ours() {
    let farm = farm(Kind::GitHub);
    farm.repo.commit("writer", "stratavore", "Try it", &[("note", "a\n")]);
    let warning = "has a branch stratavore";
    farm.connect("", &farm.forge.token()).ok().says(&[warning, "--branch-prefix"]);
    assert!(!farm.connect("--branch-prefix bot/", &farm.forge.token()).ok().to_string().contains(warning));
}
