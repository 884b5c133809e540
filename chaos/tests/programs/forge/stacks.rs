//! Tasks that build on each other get a stack of pull requests, which stays correct (rule G12).

use std::collections::BTreeSet;

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::{Pull, Repo};

use super::changes::{changed_paths, checked_farm};
use super::mention;

fn run(farm: &ForgeFarm, name: &str, after: Option<&str>, script: &str) {
    let after = after.into_iter().flat_map(|parent| ["--after", parent]);
    farm.cli(&Vec::from_iter(["run", "-d", "--pr", "--name", name, script].into_iter().chain(after))).ok();
}

/// Waits until the session's pull request is ready on the tip of `base`, and differs from that in exactly these files.
#[track_caller]
fn await_own_change(farm: &ForgeFarm, session: &str, base: &str, paths: &[&str]) -> Pull {
    let repo = &farm.repo;
    eventually(&format!("{session} to change {paths:?} in {base}"), TIMEOUT, || {
        let rows = farm.pulls();
        let row = rows
            .iter()
            .find(|row| row["session"] == session && row["state"] == "ready" && row["base"] == base);
        let pull = repo.pull(row.and_then(|row| row["number"].as_u64()).ok_or_else(|| format!("{rows:#?}"))?);
        let mut changed = BTreeSet::from_iter(repo.files(base).into_iter().chain(repo.files(&pull.branch)));
        changed.retain(|path| repo.file(base, path) != repo.file(&pull.branch, path));
        let has_base = repo.log(&format!("{}..{base}", pull.branch)).is_empty();
        if has_base && pull.base == base && !pull.is_draft && changed.iter().eq(paths) {
            Ok(pull)
        } else {
            Err(format!("{changed:?} in {pull:#?}"))
        }
    })
}

fn a_stack_follows_a_review_and_its_merges(farm: &ForgeFarm, merge: fn(&Repo, &str, u64)) {
    run(farm, "schema", None, "run: echo draft >src/schema; touch src/scratch src/helper");
    run(farm, "api", Some("schema"), "run: echo api >src/api; rm src/helper");
    run(farm, "page", Some("api"), "run: echo page >src/page");
    let await_upper = |base: &str| {
        let api = await_own_change(farm, "api", base, &["src/api", "src/helper"]);
        (await_own_change(farm, "page", &api.branch, &["src/page"]), api)
    };
    let schema = farm.await_ready("schema");
    let (page, api) = await_upper(&schema.branch);
    assert!(page.body.contains(&format!("Builds on #{}; merge that first", api.number)), "{}", page.body);
    let list = farm.line("pr").stdout;
    assert!(list.contains("\n  api ") && list.contains("\n    page "), "{list}");
    assert_eq!(changed_paths(farm, "page"), ["src/page"]);

    mention(
        farm,
        schema.number,
        "No scratch files",
        "run: echo reviewed >src/schema; rm src/scratch ;; say: Removed.",
    );
    farm.await_comment(schema.number, "Removed.");
    let requests = farm.stub.requests().len();
    await_upper(&schema.branch);

    merge(&farm.repo, "writer", schema.number);
    farm.repo.delete_branch("writer", &schema.branch);
    await_upper("main");
    assert_eq!(changed_paths(farm, "api"), ["src/api", "src/helper"]);
    merge(&farm.repo, "writer", api.number);
    let page = await_own_change(farm, "page", "main", &["src/page"]);
    assert!(!page.body.contains("Builds on") && page.body.contains("own diff is the same"), "{}", page.body);
    merge(&farm.repo, "writer", page.number);

    let files = Vec::from_iter(farm.repo.files("main").into_iter().filter(|path| path.starts_with("src/")));
    assert_eq!(files, ["src/api", "src/page", "src/schema", "src/shared"]);
    assert_eq!(farm.repo.file("main", "src/schema").unwrap(), "reviewed\n");
    assert_eq!((farm.stub.requests().len(), farm.repo.pulls().len()), (requests, 3));
}

#[test]
fn g12_a_stack_is_merged_with_merge_commits() {
    a_stack_follows_a_review_and_its_merges(&checked_farm(), Repo::merge);
}

#[test]
fn g12_a_stack_is_merged_by_rebasing() {
    a_stack_follows_a_review_and_its_merges(&checked_farm(), Repo::rebase);
}

#[test]
fn g12_a_signed_stack_is_merged_by_squashing() {
    let farm = checked_farm();
    farm.line(&format!("forge set web --signing-key {}", farm.repo.add_signing_key("bot").display()));
    a_stack_follows_a_review_and_its_merges(&farm, Repo::squash);
}

#[test]
fn g12_a_child_keeps_a_persons_commit_through_a_rewrite_a_conflict_and_a_closed_parent() {
    let farm = checked_farm();
    run(&farm, "schema", None, "run: echo draft >src/schema; touch src/scratch");
    let schema = farm.await_ready("schema");
    run(&farm, "api", Some("schema"), "run: echo api >src/shared");
    let api = await_own_change(&farm, "api", &schema.branch, &["src/shared"]);
    let colleagues = farm.repo.commit("writer", &api.branch, "Add a note", &[("src/note", "note\n")]);
    farm.await_pull("api", "ready", &format!("\"pushed\":\"{colleagues}"));

    let files = [("src/schema", "BAD\n"), ("src/shared", "schema\n")];
    farm.stub.teach("BAD", "say: I cannot mend that.");
    farm.repo.force_commit("writer", &schema.branch, "main", "Start again", &files);
    farm.await_pull("api", "draft", "which needs a person");
    farm.repo.commit("writer", &schema.branch, "Mend it", &[("src/schema", "mended\n")]);
    await_own_change(&farm, "api", &schema.branch, &["src/note", "src/shared"]);
    assert_eq!(farm.repo.file(&api.branch, "src/scratch"), None);
    assert!(farm.has_model_read("shows how the work below yours has last changed"));

    farm.repo.close("writer", schema.number);
    farm.await_comment(api.number, "which was closed without a merge");
    farm.answer("api", "closed without a merge", &["drop its changes"]);
    await_own_change(&farm, "api", "main", &["src/note", "src/shared"]);
    assert!(farm.repo.log(&format!("{}..{colleagues}", api.branch)).is_empty());
}

#[test]
fn g12_a_blocked_issue_builds_on_its_blocker_and_a_comment_stacks_an_open_pull_request() {
    let farm = checked_farm();
    let repo = &farm.repo;
    let [decision, schema, api] =
        ["Decide", "Add the schema", "Add the API"].map(|title| repo.open_issue("writer", title, "Please."));
    let (owner, name) =
        repo.name().split_once('/').map(|(owner, name)| (owner.to_owned(), name.to_owned())).unwrap();
    let blocker = serde_json::json!({"owner": owner, "repo": name, "index": schema});
    repo.api("writer", "POST", &format!("/issues/{api}/dependencies"), blocker);
    farm.stub.teach("Add the schema", "run: echo schema >src/schema");
    farm.stub.teach("Add the API", "run: cp src/schema src/api");
    repo.label("writer", api, "stratavore");
    farm.await_comment(api, &format!("is blocked by #{schema}"));
    repo.comment("writer", schema, &format!("@bot after #{decision}"));
    farm.await_comment(api, &format!("on top of the pull request for #{schema}"));
    repo.comment("writer", schema, &format!("@bot after #{api}"));
    farm.await_comment(schema, "comes after it");
    assert!(farm.session_names().is_empty());

    repo.close("writer", decision);
    let [schema, api] = [schema, api].map(|issue| format!("web-issue-{issue}"));
    let first = farm.await_ready(&schema);
    let second = await_own_change(&farm, &api, &first.branch, &["src/api"]);
    assert_eq!(repo.file(&second.branch, "src/api").unwrap(), "schema\n");

    repo.commit("writer", "main", "Move on", &[("src/shared", "second\n")]);
    let (_, page) = farm.assign("Add the page", "run: echo page >src/page");
    let third = farm.await_ready(&page);
    let requests = farm.stub.requests().len();
    repo.comment("writer", third.number, &format!("@bot after #{}", first.number));
    await_own_change(&farm, &page, &first.branch, &["src/page"]);
    repo.squash("writer", first.number);
    await_own_change(&farm, &api, "main", &["src/api"]);
    await_own_change(&farm, &page, "main", &["src/page"]);
    assert_eq!(farm.stub.requests().len(), requests);
}
