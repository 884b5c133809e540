//! A pull request in a stack shows only its own change long before its session has moved and checked that (rule G12).

use std::collections::BTreeSet;

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::Pull;

use super::changes::{changed_paths, checked_farm};
use super::stacks::{await_own_change, run};

/// Waits until the pull request is a draft on the tip of `base`, and differs from that in exactly these files.
#[track_caller]
fn await_own_draft(farm: &ForgeFarm, number: u64, base: &str, paths: &[&str]) -> Pull {
    let repo = &farm.repo;
    eventually(&format!("#{number} to change {paths:?} in {base}"), TIMEOUT, || {
        let pull = repo.pull(number);
        let mut changed = BTreeSet::from_iter(repo.files(base).into_iter().chain(repo.files(&pull.branch)));
        changed.retain(|path| repo.file(base, path) != repo.file(&pull.branch, path));
        let has_base = repo.log(&format!("{}..{base}", pull.branch)).is_empty();
        if has_base && pull.base == base && changed.iter().eq(paths) {
            assert!(pull.is_draft, "{pull:#?}");
            Ok(pull)
        } else {
            Err(format!("{changed:?} in {pull:#?}"))
        }
    })
}

#[test]
fn g12_a_whole_stack_follows_a_rewrite_and_a_squash_while_no_host_is_there() {
    let mut farm = checked_farm();
    farm.line(&format!("forge set web --signing-key {}", farm.repo.add_signing_key("bot").display()));
    run(&farm, "schema", None, "run: echo draft >src/schema; touch src/scratch src/helper");
    run(&farm, "api", Some("schema"), "run: echo api >src/api; rm src/helper");
    run(&farm, "page", Some("api"), "run: echo page >src/page");
    let [schema, api, page] = ["schema", "api", "page"].map(|name| farm.await_ready(name));
    let requests = farm.stub.requests().len();
    let await_drafts = |farm: &ForgeFarm, base: &str| {
        let api = await_own_draft(farm, api.number, base, &["src/api", "src/helper"]);
        await_own_draft(farm, page.number, &api.branch, &["src/page"]);
        [&api.branch, &page.branch].map(|branch| farm.repo.head(branch))
    };

    farm.farm.kill_agent(0);
    let files = [("src/schema", "final\n"), ("src/helper", "")];
    farm.repo.force_commit("writer", &schema.branch, "main", "Start again", &files);
    await_drafts(&farm, &schema.branch);
    farm.repo.commit("writer", "main", "Move on", &[("src/shared", "second\n")]);
    farm.repo.squash("writer", schema.number);
    farm.repo.delete_branch("writer", &schema.branch);
    let copies = await_drafts(&farm, "main");

    // The sessions take the copies over, so nothing is pushed again.
    farm.farm.boot(0);
    let api = await_own_change(&farm, "api", "main", &["src/api", "src/helper"]);
    let page = await_own_change(&farm, "page", &api.branch, &["src/page"]);
    assert_eq!([&api.branch, &page.branch].map(|branch| farm.repo.head(branch)), copies);
    assert_eq!(changed_paths(&farm, "api"), ["src/api", "src/helper"]);
    assert_eq!(changed_paths(&farm, "page"), ["src/page"]);
    assert_eq!(farm.stub.requests().len(), requests);
    let path = format!("/git/commits/{}?stat=false&files=false", page.head);
    let found = farm.repo.api("writer", "GET", &path, serde_json::Value::Null);
    assert_eq!(found["commit"]["verification"]["verified"], true, "{found}");

    farm.cli(&["run", "--continue", "page", "run: echo more >src/more"]).ok();
    await_own_change(&farm, "page", &api.branch, &["src/more", "src/page"]);
}

#[test]
fn g12_a_copy_that_fails_its_checks_stays_a_draft() {
    let farm = checked_farm();
    farm.stub.teach("BAD", "say: I cannot mend that.");
    // Each passes alone.
    let check = "! grep -r BAD src && { ! test -e src/api || ! test -e src/rival || ! echo BAD; }\n";
    farm.repo.commit("writer", "main", "Check more", &[("check", check)]);
    farm.laptop("git pull -q");
    run(&farm, "schema", None, "run: echo schema >src/schema");
    run(&farm, "api", Some("schema"), "run: echo api >src/api");
    let [schema, api] = ["schema", "api"].map(|name| farm.await_ready(name));

    farm.repo.commit("writer", "main", "Move on", &[("src/rival", "rival\n")]);
    farm.repo.squash("writer", schema.number);
    farm.await_pull("api", "stuck", "checks");
    await_own_draft(&farm, api.number, "main", &["src/api"]);
}
