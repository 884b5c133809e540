//! Tasks that build on each other get a stack of pull requests, which stays correct (rule G12).

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_stub::Fault;
use stratavore_test_forge::{Kind, Pull, Repo};

use super::changes::{changed_paths, checked_farm};
use super::{farm, mention};

pub(super) fn run(farm: &ForgeFarm, name: &str, after: Option<&str>, script: &str) {
    let after = after.into_iter().flat_map(|parent| ["--after", parent]);
    farm.cli(&Vec::from_iter(["run", "-d", "--pr", "--name", name, script].into_iter().chain(after))).ok();
}

/// Waits until the session's pull request is ready on the tip of `base`, and differs from that in exactly these files.
#[track_caller]
pub(super) fn await_own_change(farm: &ForgeFarm, session: &str, base: &str, paths: &[&str]) -> Pull {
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
    assert!(farm.repo.log(&format!("{}..{colleagues}", api.branch)).is_empty());
    farm.await_comment(api.number, "a rebase merge would apply those commits again");

    farm.repo.close("writer", schema.number);
    farm.await_comment(api.number, "which was closed without a merge");
    farm.answer("api", "closed without a merge", &["drop its changes"]);
    await_own_change(&farm, "api", "main", &["src/note", "src/shared"]);
    assert!(farm.repo.log(&format!("{}..{colleagues}", api.branch)).is_empty());
}

fn commits_of_writer(farm: &ForgeFarm, range: &str) -> Vec<String> {
    let commits = farm.repo.log(range).into_iter();
    commits.filter(|commit| commit.author.starts_with("writer ")).map(|commit| commit.message).collect()
}

#[test]
fn g12_a_rebase_merge_of_a_child_with_a_persons_commit_brings_back_nothing_of_its_parent() {
    let farm = checked_farm();
    let repo = &farm.repo;
    run(&farm, "schema", None, "run: echo draft >src/schema; touch src/scratch");
    run(&farm, "api", Some("schema"), "run: echo api >src/api");
    let (schema, api) = (farm.await_ready("schema"), farm.await_ready("api"));
    let colleagues = repo.commit("writer", &api.branch, "Add a note", &[("src/note", "note\n")]);
    farm.await_pull("api", "ready", &format!("\"pushed\":\"{colleagues}"));

    repo.force_commit("writer", &schema.branch, "main", "Start again", &[("src/schema", "final\n")]);
    await_own_change(&farm, "api", &schema.branch, &["src/api", "src/note"]);
    repo.squash("writer", schema.number);
    await_own_change(&farm, "api", "main", &["src/api", "src/note"]);
    let before = repo.head("main").unwrap();
    repo.rebase("writer", api.number);

    assert_eq!(commits_of_writer(&farm, &format!("{before}..main")), ["Add a note"]);
    assert_eq!(repo.file("main", "src/schema").unwrap(), "final\n");
    assert_eq!(repo.file("main", "src/scratch"), None);
    let said = farm.comments_of_bot(api.number).concat();
    assert!(!said.contains("rebase merge") && !said.contains("not rewritten"), "{said}");
}

#[test]
fn g12_a_child_keeps_its_base_until_its_moved_change_is_ready_to_be_pushed() {
    let farm = checked_farm();
    let repo = &farm.repo;
    run(&farm, "schema", None, "run: echo schema >src/schema");
    run(&farm, "api", Some("schema"), "run: echo api >src/shared");
    let (schema, api) = (farm.await_ready("schema"), farm.await_ready("api"));
    let writes = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&writes);
    farm.forge.intercept(move |request| {
        if request.path.ends_with("git-receive-pack") {
            noted.lock().push("push");
        } else if request.method == "PATCH" && request.body.starts_with(b"{\"base\"") {
            noted.lock().push("retarget");
        }
        None
    });
    // The conflict holds the move up until the test lets the model go on.
    let resolve = r"run: until rm /tmp/go; do sleep 0.2; done; sed -i '/^[<=>|]\{7\}/d' src/shared";
    farm.stub.teach("conflict", resolve);
    let requests = farm.stub.requests().len();
    repo.commit("writer", "main", "Move on", &[("src/shared", "main\n")]);
    repo.squash("writer", schema.number);

    eventually_true("the conflict", TIMEOUT, || farm.stub.requests().len() > requests);
    let waiting = eventually("a draft that says that it moves", TIMEOUT, || {
        let pull = repo.pull(api.number);
        if pull.is_draft && pull.body.contains("This is moving onto main") {
            Ok(pull)
        } else {
            Err(pull.body)
        }
    });
    assert_eq!((waiting.base, waiting.head), (schema.branch, api.head));
    farm.line("exec api -- touch /tmp/go");
    let moved = await_own_change(&farm, "api", "main", &["src/shared"]);
    assert!(!moved.body.contains("This is moving"), "{}", moved.body);
    assert_eq!(*writes.lock(), ["retarget", "push"]);
}

#[test]
fn g12_work_after_a_persons_pull_request_waits_for_it_or_says_that_it_does_not() {
    let farm = checked_farm();
    let repo = &farm.repo;
    let [blocker, blocked, named] = ["Add the schema", "Add the API", "Add the page"]
        .map(|title| repo.open_issue("writer", title, "Please."));
    repo.commit("writer", "schema", "Add the schema", &[("src/schema", "schema\n")]);
    let theirs = repo.open_pull("writer", "schema", "Add the schema", &format!("Closes #{blocker}."));
    let dependency = serde_json::json!({"owner": "owner", "repo": "web", "index": blocker});
    repo.api("writer", "POST", &format!("/issues/{blocked}/dependencies"), dependency);
    farm.stub.teach("Add the API", "run: cp src/schema src/api");
    farm.stub.teach("Add the page", "run: cp src/schema src/page");
    repo.label("writer", blocked, "stratavore");
    repo.comment("writer", named, &format!("@bot after #{theirs}"));
    farm.await_comment(blocked, &format!("is blocked by #{blocker}, and begins once"));
    farm.await_comment(named, &format!("is blocked by #{theirs}, and begins once"));

    run(&farm, "begun", None, "run: echo begun >src/begun");
    let begun = farm.await_ready("begun");
    repo.comment("writer", begun.number, &format!("@bot after #{theirs}"));
    farm.await_comment(begun.number, &format!("the bot has no open pull request for #{theirs}"));
    assert_eq!((repo.pull(begun.number).base, farm.session_names()), ("main".into(), vec!["begun".into()]));

    repo.squash("writer", theirs);
    for (issue, path) in [(blocked, "src/api"), (named, "src/page")] {
        let pull = await_own_change(&farm, &format!("web-issue-{issue}"), "main", &[path]);
        assert_eq!(repo.file(&pull.branch, path).unwrap(), "schema\n");
    }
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

#[test]
fn g12_work_that_is_published_after_it_was_handed_on_is_not_the_childs() {
    let farm = checked_farm();
    let draft = |name| format!("run: echo draft >src/{name}; touch src/{name}-scratch");
    for (name, after, script) in [
        ("schema", None, draft("schema")),
        ("glue", Some("schema"), "run: echo glue >src/glue".into()),
        ("api", Some("glue"), "run: echo api >src/api".into()),
        ("table", None, draft("table") + "; git add -A; git commit -qm 'Add a table'"),
        ("rows", Some("table"), "run: echo rows >src/rows".into()),
    ] {
        let after = after.into_iter().flat_map(|parent| ["--after", parent]);
        farm.cli(&Vec::from_iter(["run", "-d", "--name", name, &script].into_iter().chain(after))).ok();
    }
    farm.line("wait api rows");
    for (parent, child, paths) in
        [("schema", "api", &["src/api", "src/glue"][..]), ("table", "rows", &["src/rows"])]
    {
        farm.line(&format!("pr {parent} -d"));
        let pull = farm.await_ready(parent);
        let review = format!("run: echo reviewed >src/{parent}; rm src/{parent}-scratch ;; say: Removed.");
        mention(&farm, pull.number, &format!("No scratch in {parent}"), &review);
        farm.await_comment(pull.number, "Removed.");
        let requests = farm.stub.requests().len();
        farm.line(&format!("pr {child} -d"));
        let upper = await_own_change(&farm, child, &pull.branch, paths);
        for commit in farm.repo.log(&format!("{}..{}", pull.branch, upper.branch)) {
            // A commit on one of the parent's old commits has the file, but none may add it.
            let has_scratch = |id: &String| farm.repo.file(id, &format!("src/{parent}-scratch")).is_some();
            assert!(!has_scratch(&commit.id) || commit.parents.iter().any(has_scratch), "{commit:?}");
        }
        assert_eq!(farm.stub.requests().len(), requests);
    }
}

#[test]
fn g12_a_child_keeps_the_targets_checks_and_is_guarded_once_its_parent_is() {
    let farm = checked_farm();
    farm.stub.teach("BAD", "say: I cannot mend that.");
    run(&farm, "schema", None, "run: sed -i 's/sh check/sh lax/' .stratavore.yaml; echo true >lax");
    run(&farm, "api", Some("schema"), "run: printf 'B%s' AD >src/api");
    let schema = farm.await_ready("schema");
    let rest = Rest::certified(&farm, &farm.admin_context(), true);
    let is_guarded = |name: &str| {
        rest.get(&format!("sessions/{name}")).ok()["session"]["spec"]["session"]["guarded"] == true
    };
    let await_failure_on_parent = || {
        eventually("the target's check to fail on the parent's head", TIMEOUT, || {
            let pull = farm.repo.pulls().into_iter().nth(1).ok_or("no pull request")?;
            let has_base = farm.repo.log(&format!("{}..{}", pull.branch, schema.branch)).is_empty();
            let result = farm.session("api")["result"].clone();
            let checks = result["checks"].to_string();
            assert!(!checks.contains("sh lax"), "{checks}");
            let fails = result["outcome"] == "checks_failed" && checks.contains("sh check");
            if has_base && fails && pull.is_draft { Ok(()) } else { Err(format!("{result} of {pull:#?}")) }
        });
    };
    await_failure_on_parent();
    farm.repo.commit(
        "writer",
        &schema.branch,
        "Check less",
        &[(".stratavore.yaml", "checks: {commands: [sh lax]}\n")],
    );
    await_failure_on_parent();
    assert!(!is_guarded("schema") && !is_guarded("api"));

    mention(&farm, schema.number, "Add a note", "run: touch src/note ;; say: Noted.");
    farm.await_comment(schema.number, "Noted.");
    await_failure_on_parent();
    assert!(is_guarded("schema") && is_guarded("api"));
}

#[test]
fn g12_a_child_shows_only_its_own_change_while_its_parent_is_held_back() {
    let farm = checked_farm();
    run(&farm, "schema", None, "run: echo schema >src/schema; mkdir .circleci; touch .circleci/config.yml");
    run(&farm, "api", Some("schema"), "run: echo api >src/api");
    farm.await_pull("api", "resting", "has unpublished work");
    assert_eq!(changed_paths(&farm, "api"), ["src/api"]);
    farm.answer("schema", "CI definition", &["publish"]);
    await_own_change(&farm, "api", &farm.await_ready("schema").branch, &["src/api"]);
    assert_eq!(changed_paths(&farm, "api"), ["src/api"]);
}

const PLAN: &str = "say: ## Pull request 1: Add the schema ;; say: Keep it small. ;; say: ## Pull request 2: Add the API ;; \
    say: ## Pull request 3: Add the page";

fn teach_steps(farm: &ForgeFarm) {
    for (number, name) in (1..).zip(["schema", "api", "page"]) {
        let script = format!("run: mkdir -p src; echo {name} >src/{name} ;; say: The {name} is made.");
        farm.stub.teach(&format!("Do only pull request {number} of"), &script);
    }
}

/// Waits for the three pull requests of [`PLAN`], of which only the last may close the issue.
fn await_steps(farm: &ForgeFarm, lead: &str, issue: u64) -> [Pull; 3] {
    let first = await_own_change(farm, lead, "main", &["src/schema"]);
    let second = await_own_change(farm, &format!("{lead}-step-2"), &first.branch, &["src/api"]);
    let third = await_own_change(farm, &format!("{lead}-step-3"), &second.branch, &["src/page"]);
    for (pull, words) in [(&first, "Part of"), (&second, "Part of"), (&third, "Closes")] {
        assert!(pull.body.contains(&format!("{words} #{issue}.")), "{}", pull.body);
        assert_eq!(pull.body.contains("Closes"), words == "Closes", "{}", pull.body);
    }
    let request = farm.request_with("Do only pull request 3 of");
    for part in ["Keep it small.", "The schema is made.", "The api is made."] {
        assert!(request.contains(part), "{part}");
    }
    [first, second, third]
}

#[test]
fn g12_one_approval_starts_all_steps_of_a_plan_under_one_cost_limit() {
    let farm = checked_farm();
    let issue = farm.repo.open_issue("writer", "Coupons", "Please.");
    farm.stub.teach("Plan the coupons", PLAN);
    teach_steps(&farm);
    let task = format!("Plan the coupons, to fix #{issue}");
    let shown = farm.cli(&["run", "--plan", "--pr", "--max-cost", "7", "--name", "job", &task]).exits(12);
    assert!(shown.stdout.contains("a stack of 3 pull requests: Add the schema; Add the API"), "{shown}");
    assert!(farm.has_model_read("Pull request NUMBER: TITLE"));
    farm.cli(&["run", "-d", "--pr", "--name", "later", "--after", "job", "run: cp src/page src/copy"]).ok();

    let id = farm.session("job")["result"]["plan"].as_str().unwrap().to_owned();
    for _ in 0..2 {
        farm.line(&format!("run -d --continue job --approve {id}"));
    }
    assert_eq!(farm.session_names(), ["job", "job-step-2", "job-step-3", "later"]);
    let [.., last] = await_steps(&farm, "job", issue);
    await_own_change(&farm, "later", &last.branch, &["src/copy"]);

    let budgets = farm.line("budget status -o json").stdout;
    let sessions = ["job", "job-step-2", "job-step-3"].map(|name| farm.session(name));
    for session in &sessions[1..] {
        assert!(!budgets.contains(session["id"].as_str().unwrap()), "{budgets}");
        assert_eq!(session["ancestors"][0], sessions[0]["id"], "{session}");
    }
    assert!(budgets.contains(sessions[0]["id"].as_str().unwrap()), "{budgets}");
}

#[test]
fn g12_the_steps_of_a_plan_stop_when_they_have_spent_their_shared_limit() {
    let farm = checked_farm();
    let issue = farm.repo.open_issue("writer", "Coupons", "Please.");
    farm.stub.teach("Plan the coupons", PLAN);
    teach_steps(&farm);
    let task = format!("Plan the coupons, to fix #{issue}");
    let flags =
        ["run", "--plan", "--pr", "--max-cost", "14", "--model", "claude-sonnet-4-6", "--name", "job"];
    farm.cli(&[&flags[..], &[&task]].concat()).exits(12);
    let planned = farm.stub.requests().len();
    // Each step makes two requests of $3, so none reaches the limit alone, and the third does after its first request.
    let cached = "\"cache_creation_input_tokens\":800000,\"input_tokens\":";
    farm.stub.set_fault(Some(Fault::Replace("\"input_tokens\":", cached)));
    let id = farm.session("job")["result"]["plan"].as_str().unwrap().to_owned();
    farm.line(&format!("run -d --continue job --approve {id}"));
    let question = farm.await_question("job-step-3", "limit of $14.00");

    // The finished steps still follow each other, and are checked.
    let first = farm.await_ready("job");
    await_own_change(&farm, "job-step-2", &first.branch, &["src/api"]);
    farm.repo.commit("writer", "main", "Move on", &[("src/shared", "second\n")]);
    farm.repo.squash("writer", first.number);
    let second = await_own_change(&farm, "job-step-2", "main", &["src/api"]);
    assert_eq!(changed_paths(&farm, "job-step-2"), ["src/api"]);
    assert_eq!((farm.stub.requests().len() - planned, farm.repo.pulls().len()), (5, 2));

    farm.cli(&["inbox", "answer", &question, "--text", "$30"]).ok();
    await_own_change(&farm, "job-step-3", &second.branch, &["src/page"]);
    let budgets = farm.line("budget -o json").items("BudgetList");
    let of_sessions =
        budgets.iter().filter(|budget| budget["scope"].as_str().unwrap().starts_with("session:"));
    assert_eq!(Vec::from_iter(of_sessions.map(|budget| &budget["amount"])), [30_000_000], "{budgets:#?}");
}

/// GitHub closes a pull request whose base is deleted.
fn merge_and_close_the_child(farm: &ForgeFarm, parent: &Pull, child: &Pull) {
    // Otherwise the bot may change the child's base first.
    farm.forge.set_away(true);
    farm.repo.squash("writer", parent.number);
    farm.repo.delete_branch("writer", &parent.branch);
    farm.forge.set_away(false);
    assert!(!farm.repo.pull(child.number).is_open);
}

#[test]
fn g12_a_plan_on_an_issue_becomes_a_stack_that_outlives_the_closing_of_a_child() {
    let farm = farm(Kind::GitHub);
    let repo = &farm.repo;
    let issue = repo.open_issue("writer", "Coupons", "Please.");
    mention(&farm, issue, "plan the coupons", PLAN);
    teach_steps(&farm);
    farm.await_comment(issue, "starts a stack of 3 pull requests");
    repo.comment("writer", issue, "@bot approve");
    let lead = format!("web-issue-{issue}");
    let [first, second, _] = await_steps(&farm, &lead, issue);

    merge_and_close_the_child(&farm, &first, &second);
    let again = await_own_change(&farm, &format!("{lead}-step-2"), "main", &["src/api"]);
    assert!(again.body.contains(&format!("Part of #{issue}.")), "{}", again.body);
    await_own_change(&farm, &format!("{lead}-step-3"), &again.branch, &["src/page"]);
    repo.squash("writer", again.number);
    let last = await_own_change(&farm, &format!("{lead}-step-3"), "main", &["src/page"]);
    assert!(repo.issue(issue).is_open && last.body.contains(&format!("Closes #{issue}.")), "{}", last.body);
}

#[test]
fn g12_a_blocked_issue_is_still_closed_by_the_pull_request_that_replaces_its_first() {
    let farm = farm(Kind::GitHub);
    let repo = &farm.repo;
    let (blocker, schema) = farm.assign("Add the schema", "run: echo schema >schema");
    let first = farm.await_ready(&schema);
    let issue = repo.open_issue("writer", "Add the API", "Please.");
    let id = repo.api("writer", "GET", &format!("/issues/{blocker}"), serde_json::Value::Null)["id"].clone();
    let path = format!("/issues/{issue}/dependencies/blocked_by");
    repo.api("writer", "POST", &path, serde_json::json!({"issue_id": id}));
    farm.stub.teach("Add the API", "run: cp schema api");
    repo.label("writer", issue, "stratavore");
    let api = format!("web-issue-{issue}");
    let second = await_own_change(&farm, &api, &first.branch, &["api"]);
    merge_and_close_the_child(&farm, &first, &second);
    let again = await_own_change(&farm, &api, "main", &["api"]);
    assert!(again.body.contains(&format!("Closes #{issue}.")), "{}", again.body);
}
