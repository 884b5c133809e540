//! A branch gets the shape in which its forge takes it: with the newest workflows, and without merge commits where those cannot be
//! merged (rule G2).

use serde_json::json;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, Pull, TestForge};

use super::changes::GIT;
use super::mention;

/// No event starts it, so no pull request waits for it.
const WORKFLOW: &str = ".github/workflows/release.yml";
const WAIT: &str = "touch /tmp/waits; until rm /tmp/go; do sleep 0.2; done 2>/dev/null";

on_each_forge!(g2_conflicts_are_rebased_where_only_that_can_be_merged_and_a_colleagues_commit_stays);

fn workflow(version: u32) -> String {
    format!(
        "name: release {version}\non: workflow_dispatch\njobs: {{build: {{runs-on: linux, steps: [{{run: make}}]}}}}\n"
    )
}

/// The token may not change workflows. The model keeps both sides of a conflict, and adds a file after one about `clash`.
fn farm(kind: Kind) -> ForgeFarm {
    let first = workflow(0);
    let files = [
        (".stratavore.yaml", "project: {name: web}\nchecks: {commands: [sh check], rounds: 1}\n"),
        ("check", "! grep -r BAD src\n"),
        ("src/shared", "first\n"),
        (WORKFLOW, first.as_str()),
    ];
    let files = if kind == Kind::GitHub { &files[..] } else { &files[..3] };
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(kind), files);
    farm.line("projects set web --isolation sandbox");
    // Checks would get this key, so a resting session would have to run for each commit.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.line("secrets remove OPENAI_API_KEY --project web");
    farm.stub.teach("conflict", r"run: sed -i '/^[<=>|]\{7\}/d' src/*; ! grep -q clash src/shared || touch src/adapted ;; say: Resolved.");
    farm
}

fn change_workflow(farm: &ForgeFarm, version: u32) -> String {
    farm.repo.commit("writer", "main", "Change the release", &[(WORKFLOW, &workflow(version))])
}

/// Does something while the session runs [`WAIT`].
fn meanwhile<T>(farm: &ForgeFarm, name: &str, act: impl FnOnce() -> T) -> T {
    eventually("the turn", TIMEOUT, || {
        let is_waiting = farm.cli(&["sessions", "show", name]).stdout.contains("working")
            && farm.cli(&["exec", name, "--", "rm", "/tmp/waits"]).code == Some(0);
        is_waiting.then_some(()).ok_or_else(|| format!("{:?}", farm.pulls()))
    });
    let done = act();
    drop(farm.cli(&["exec", name, "--", "touch", "/tmp/go"]));
    done
}

/// Waits until the pull request is ready with the commit `base`, and with evidence for its head.
fn await_update(farm: &ForgeFarm, name: &str, pull: &Pull, base: &str) {
    eventually("the updated branch", TIMEOUT, || {
        let is_updated = farm.repo.log(&pull.branch).iter().any(|commit| commit.id == base);
        is_updated.then_some(()).ok_or_else(|| format!("{:?}", farm.pulls()))
    });
    farm.await_evidence(pull, "success", "");
    farm.await_ready(name);
}

fn merge_commits(farm: &ForgeFarm, pull: &Pull) -> usize {
    farm.repo.log(&format!("main..{}", pull.branch)).iter().filter(|commit| commit.parents.len() > 1).count()
}

#[test]
fn g2_an_issue_is_published_although_the_workflows_change_meanwhile() {
    let farm = farm(Kind::GitHub);
    let (issue, name) =
        farm.assign("Add a note", &format!("run: echo note >src/note; {WAIT} ;; say: Added."));
    let main = meanwhile(&farm, &name, || change_workflow(&farm, 1));
    let pull = farm.await_ready(&name);
    await_update(&farm, &name, &pull, &main);
    assert_eq!(farm.session(&name)["turns"], 1, "the update needs no model");
    assert!(pull.body.contains("Added."), "{}", pull.body);

    // The branch then has a version that is gone from main.
    change_workflow(&farm, 2);
    let script =
        format!("run: git merge -q --no-edit origin/main; echo more >>src/note; {WAIT} ;; say: Extended.");
    mention(&farm, pull.number, "extend it", &script);
    let main = meanwhile(&farm, &name, || change_workflow(&farm, 3));
    farm.await_comment(pull.number, "Extended.");
    await_update(&farm, &name, &pull, &main);
    assert_eq!(farm.session(&name)["turns"], 2);
    assert_eq!(farm.repo.file(&pull.branch, "src/note").unwrap(), "note\nmore\n");
    let said = [farm.comments_of_bot(issue), farm.comments_of_bot(pull.number)].concat().join("\n");
    assert!(!said.contains("needs a person"), "{said}");
}

#[test]
fn g2_a_task_is_updated_for_its_push_and_only_a_conflict_needs_the_model() {
    let farm = farm(Kind::GitHub);
    farm.repo.add_rule("*", json!({"type": "required_linear_history"}));
    for (name, file, turns) in [("plain", "src/plain", 1), ("clash", "src/shared", 2)] {
        let task = format!("run: echo {name} >>{file}; {WAIT}");
        farm.cli(&["run", "--project", "web", "-d", "--name", name, "--pr", &task]).ok();
        let main = meanwhile(&farm, name, || {
            farm.repo.commit(
                "writer",
                "main",
                "Share",
                &[("src/shared", &format!("first\nbefore {name}\n"))],
            );
            change_workflow(&farm, turns)
        });
        let pull = farm.await_ready(name);
        await_update(&farm, name, &pull, &main);
        assert_eq!((merge_commits(&farm, &pull), &farm.session(name)["turns"]), (0, &json!(turns)));
        farm.repo.rebase("writer", pull.number);
    }
    assert_eq!(farm.repo.file("main", "src/shared").unwrap(), "first\nbefore plain\nclash\nbefore clash\n");
    assert!(farm.repo.file("main", "src/adapted").is_some(), "what only the merge had is kept");
}

#[test]
fn g2_a_workflow_of_the_agent_waits_for_a_login_that_may_push_it() {
    let farm = farm(Kind::GitHub);
    let task = format!("run: echo '# mine' >>{WORKFLOW}; echo note >src/note");
    farm.cli(&["run", "--project", "web", "-d", "--name", "ci", "--pr", &task]).ok();
    farm.answer("ci", "CI definition", &["publish"]);
    let stuck = farm.await_pull("ci", "stuck", &format!("the session has changed {WORKFLOW}")).to_string();
    assert!(stuck.contains("the scope `workflow`") && stuck.contains("stratavore pull ci"), "{stuck}");
    assert_eq!(farm.repo.branches(), ["main"]);

    farm.connect("--poll 1s --ci-wait 1ms", &farm.forge.token_with("bot", &["repo", "workflow"])).ok();
    farm.answer("ci", "GitHub refuses", &["try again"]);
    let pull = farm.await_ready("ci");
    assert!(farm.repo.file(&pull.branch, WORKFLOW).unwrap().ends_with("# mine\n"));
    assert_eq!(farm.session("ci")["turns"], 1);
}

fn g2_conflicts_are_rebased_where_only_that_can_be_merged_and_a_colleagues_commit_stays(kind: Kind) {
    let farm = farm(kind);
    let repo = &farm.repo;
    repo.allow_only_rebase();
    let (_, name) = farm.assign("Add a line", "run: echo mine >>src/shared ;; say: Added.");
    let pull = farm.await_ready(&name);
    repo.commit("writer", &pull.branch, "Add theirs", &[("src/theirs", "theirs\n")]);
    let authorship = || {
        let commit =
            repo.log(&pull.branch).into_iter().find(|commit| commit.message.starts_with("Add theirs"));
        commit.map(|commit| (commit.author, commit.message))
    };
    let theirs = authorship();

    // The second rebase finds a copy in place of the colleague's commit.
    for shared in ["first\nsecond\n", "first\nother\n"] {
        let main = repo.commit("writer", "main", "Share", &[("src/shared", shared)]);
        await_update(&farm, &name, &pull, &main);
        assert_eq!((merge_commits(&farm, &pull), authorship()), (0, theirs.clone()));
        assert_eq!(repo.log(&format!("main..{}", pull.branch)).len(), 2);
    }
    farm.await_comment(pull.number, "in place of");
    repo.rebase("writer", pull.number);
    let shared = repo.file("main", "src/shared").unwrap();
    assert!(shared.contains("mine\n") && shared.ends_with("other\n"), "{shared}");
    assert_eq!(repo.file("main", "src/theirs").unwrap(), "theirs\n");
}

#[test]
fn g2_an_update_and_a_chat_rebase_signed_commits() {
    let farm = farm(Kind::GitHub);
    let repo = &farm.repo;
    repo.allow_only_rebase();
    repo.require_signatures("stratavore/*");
    farm.line(&format!("forge set web --signing-key {}", repo.add_signing_key("bot").display()));
    farm.cli(&["run", "--project", "web", "--name", "note", "--pr", "run: echo note >src/note"]).ok();
    let pull = farm.await_ready("note");
    let commits = || repo.log(&format!("main..{}", pull.branch)).len();

    let main = repo.commit("writer", "main", "Move on", &[("src/other", "other\n")]);
    farm.line("sessions update note");
    await_update(&farm, "note", &pull, &main);
    assert_eq!((commits(), &farm.session("note")["turns"]), (1, &json!(1)));

    // The chat takes up a workflow that is gone from main when its turn ends.
    change_workflow(&farm, 1);
    farm.line("resume note --chat -d");
    farm.await_session("note", "idle", |session| session["state"] == "idle");
    let main = change_workflow(&farm, 2);
    let merge = format!("{GIT} merge -q --no-edit origin/main");
    farm.turn("note", &format!("run: {merge}; echo more >>src/note"));
    eventually_true("the push", TIMEOUT, || repo.file(&pull.branch, "src/note").unwrap() == "note\nmore\n");
    assert_eq!((commits(), &repo.log(&pull.branch)[2].id), (2, &main));
}

#[test]
fn g2_a_branch_that_cannot_be_rebased_keeps_its_commits_and_says_so() {
    let farm = farm(Kind::GitHub);
    let repo = &farm.repo;
    repo.allow_only_rebase();
    for (number, is_forced_push_refused) in [(1, false), (2, true)] {
        let file = format!("src/file{number}");
        let (_, name) =
            farm.assign(&format!("Add file {number}"), &format!("run: echo mine >{file} ;; say: Added."));
        let pull = farm.await_ready(&name);
        let (kept, clashing) = if is_forced_push_refused {
            repo.add_rule("stratavore/*", json!({"type": "non_fast_forward"}));
            (pull.head.clone(), file.as_str())
        } else {
            (
                repo.commit("writer", &pull.branch, "Add theirs", &[("src/shared", "first\ntheirs\n")]),
                "src/shared",
            )
        };
        let main = repo.commit("writer", "main", "Clash", &[(clashing, "first\nsecond\n")]);
        farm.await_comment(pull.number, "rebase it yourself");
        farm.await_pull(&name, "stuck", "could not rebase");
        for id in [kept, main] {
            assert!(repo.log(&pull.branch).iter().any(|commit| commit.id == id));
        }
        assert!(repo.file(&pull.branch, clashing).unwrap().ends_with("second\n"));
        eventually_true("a draft", TIMEOUT, || repo.pull(pull.number).is_draft);
    }
}
