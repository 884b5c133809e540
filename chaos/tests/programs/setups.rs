//! A project's first task sets the project up, whichever interface it comes from (rule W6).

mod hosts;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use crate::doors::peer::Peer;
use crate::roles::words;

const WORKFLOW: &str = ".github/workflows/ci.yml";
const CI: &str = "on: pull_request\njobs:\n  test:\n    steps: [{run: python3 -B -m unittest}]\n";
const LINT_JOB: &str = "  lint:\n    steps: [{run: sh lint.sh}]\n";
const TEST: &str = "import unittest\nclass T(unittest.TestCase):\n  def test_price(self): assert open('price').read() == '1\\n'\n";
const FILES: [(&str, &str); 4] = [
    (WORKFLOW, CI),
    ("test_shop.py", TEST),
    ("price", "1\n"),
    ("lint.sh", "test -e price && ! test -e BAD\n"),
];
const REPAIR: &str = "Repair .stratavore.yaml";

fn start() -> SessionFarm {
    stratavore_needs::require_programs(&["bwrap", "python3"]);
    SessionFarm::start(Plan::default().auto_setup(), 1)
}

/// The laptop has a clone of the application.
fn laptop_farm() -> SessionFarm {
    let farm = start();
    farm.repository();
    farm.laptop("mkdir -p .github/workflows");
    for (name, content) in FILES {
        std::fs::write(farm.work().join(name), content).unwrap();
    }
    farm.laptop("git add .; git commit -qm application");
    farm
}

/// Moves the laptop's repository to where the node and the host, which has a disk of its own, can fetch it. Returns its URL.
fn move_to_origin(farm: &SessionFarm) -> String {
    for dir in [farm.path("shop.git"), farm.disk(0).join("shop.git")] {
        farm.laptop(&format!("git clone -q --bare . {}", dir.display()));
    }
    farm.laptop("rm -rf .git");
    format!("file://{}", farm.path("shop.git").display())
}

fn api(farm: &SessionFarm) -> Rest {
    Rest::certified(farm, &farm.admin_context(), true)
}

#[track_caller]
fn await_setup(api: &Rest, state: &str, task: &str) -> Value {
    eventually("the project's setup", TIMEOUT, || {
        let setup = api.get("projects/web/setup").ok();
        let is_there = setup["state"] == state && setup["task"]["name"] == task;
        if is_there { Ok(setup) } else { Err(setup["text"].to_string()) }
    })
}

fn setup_count(api: &Rest) -> usize {
    let all = api.get("sessions").ok();
    all["sessions"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|one| text(one, "name").starts_with("web-setup"))
        .count()
}

#[test]
fn one_run_sets_the_project_up_and_the_setup_follows_ci() {
    let farm = laptop_farm();
    let run = |task: &str| farm.cli(&["run", "--project", "web", "--max-cost", "2", task]);
    let first = run("run: touch new").ok().says(&[
        "up to $2.00 beside this task",
        "web-setup: ",
        "proven and stored",
    ]);
    assert!(first.stdout.contains("1 passed") && !first.stdout.contains(".stratavore.yaml"), "{first}");
    assert!(!first.stderr.contains("will not be tested"), "{first}");
    assert_eq!(farm.session("web-setup")["stage"], "done");
    assert!(!first.stderr.contains("web-setup: starting"), "{first}");
    let listed = farm.cli(&["sessions"]).ok();
    assert!(!listed.stdout.contains("warning"), "{listed}");

    let broken = run("run: echo 2 >price").exits(10);
    assert!(broken.stdout.contains("1 failed") && !broken.stderr.contains("web-setup"), "{broken}");

    // Neither another branch nor an uncommitted edit changes the setup of everybody.
    let api = api(&farm);
    std::fs::write(farm.work().join(WORKFLOW), [CI, LINT_JOB].concat()).unwrap();
    for script in ["true", "git switch -qc feature; git commit -qam lint"] {
        farm.laptop(script);
        let stale = run("run: touch new");
        assert!(stale.stdout.contains("out of date") && stale.stdout.contains("stratavore init"), "{stale}");
        assert_eq!(setup_count(&api), 1, "{script}");
    }
    farm.laptop("git branch -M main");
    let noticed = run("run: touch new");
    assert!(noticed.stdout.contains("web-setup-2 updates the setup"), "{noticed}");
    assert!(!noticed.stdout.contains("stratavore init"), "{noticed}");
    let setup = await_setup(&api, "stored", "web-setup-2");
    assert!(text(&setup["stored"], "text").contains("sh lint.sh"), "{setup}");
    let linted = run("run: touch BAD").exits(10);
    assert!(linted.stdout.contains("sh lint.sh") && !linted.stdout.contains("out of date"), "{linted}");

    farm.laptop("echo 'checks: test -e own' >.stratavore.yaml; git add .; git commit -qm own");
    run("run: touch own BAD").ok();
    assert_eq!(setup_count(&api), 2);
}

#[test]
fn first_tasks_of_the_web_ui_and_mcp_share_one_setup_within_a_quota_of_one() {
    let farm = laptop_farm();
    farm.laptop(&format!("cp -a . {}", farm.disk(0).join("work").display()));
    farm.cli(&words("new web --max-runners 1")).ok();
    let api = api(&farm);
    assert_eq!(api.get("projects/web/setup").ok()["state"], "none");
    // MCP does not queue behind a full quota, so it comes first.
    let mut mcp = Peer::mcp(&mut farm.cli_command(&["mcp", "--project", "web"]));
    mcp.tool("start_session", json!({"name": "mcp", "prompt": "run: touch new"}));
    let started =
        api.post("projects/web/tasks", &json!({"name": "page", "prompt": "run: echo 2 >price"})).ok();
    assert!(started["notes"].to_string().contains("setup"), "{started}");
    assert_eq!(started["tasks"][0]["status_reason"]["kind"], "setup");

    for (name, outcome) in [("page", "checks_failed"), ("mcp", "succeeded")] {
        let task = farm.await_session(name, "a result", |task| task["result"].is_object());
        assert_eq!(task["result"]["outcome"], outcome, "{task}");
        assert!(task["result"].to_string().contains("unittest"), "{task}");
    }
    assert_eq!(setup_count(&api), 1);

    assert_eq!(api.post("projects/web/setup", &json!({})).ok()["is_joined"], false);
    await_setup(&api, "stored", "web-setup-2");
}

#[test]
fn after_a_failed_setup_tasks_run_untested_until_somebody_asks_again() {
    let farm = laptop_farm();
    farm.laptop(
        "echo 'import made' >>test_shop.py; echo made.py >.gitignore; git add .; git commit -qm generated",
    );
    farm.stub.teach(REPAIR, "say: I cannot.");
    let run = || farm.cli(&["run", "--project", "web", "run: touch new"]).ok();
    let first = run().says(&["web-setup: failed"]);
    assert!(
        first.stdout.contains("it is untested, because web-setup could not set the project up"),
        "{first}"
    );
    assert_eq!(farm.session("web-setup")["stage"], "needs_you");
    assert!(first.stderr.contains("a cost limit of $25.00"), "{first}");
    let task = api(&farm).get("sessions/web-1").ok();
    assert!(task.to_string().contains(r#""cost_limit":25000000"#), "{task}");
    let next = farm.cli(&["run", "--project", "web", "--after", "web-1", "run: touch next"]).ok();
    assert!(next.stdout.contains("it is untested, because web-setup"), "{next}");
    run().says(&["will be untested", "stratavore init"]);
    let api = api(&farm);
    assert_eq!(setup_count(&api), 1);
    await_setup(&api, "failed", "web-setup");

    farm.stub.teach(REPAIR, r"run: printf 'workspace: {setup: touch made.py}\nchecks: python3 -B -m unittest\n' >.stratavore.yaml");
    farm.cli(&words("init --project web --yes")).ok();
    farm.laptop("rm .stratavore.yaml");
    let tested = run();
    assert!(tested.stdout.contains("1 passed"), "{tested}");
}

#[test]
fn a_file_with_only_quotas_keeps_them_and_gets_a_setup() {
    let farm = laptop_farm();
    let commit_limit = |dollars: u32| {
        farm.laptop(&format!(
            "echo 'quotas: {{max_cost_per_task: {dollars}}}' >.stratavore.yaml; git add .; git commit -qm limit"
        ));
    };
    let run = |task: &str| farm.cli(&["run", "--project", "web", task]);
    commit_limit(7);
    let first = run("run: touch new").ok().says(&["a cost limit of $7.00", "proven and stored"]);
    assert!(first.stdout.contains("1 passed") && !first.stdout.contains(".stratavore.yaml"), "{first}");
    let proofs = farm.disk(0).join("host-0/base-results").read_dir().into_iter().flatten().flatten();
    let results = proofs.filter(|entry| entry.path().extension().is_none());
    assert_eq!(results.count(), 1, "the task has taken the proof for the trial of its base");

    commit_limit(3);
    let broken = run("run: echo 2 >price").exits(10).says(&["a cost limit of $3.00"]);
    assert!(broken.stdout.contains("1 failed") && !broken.stderr.contains("web-setup"), "{broken}");
    farm.cli(&words("init --project web --yes")).ok();
    let file = farm.laptop("cat .stratavore.yaml");
    assert!(file.starts_with("quotas: {max_cost_per_task: 3}\n") && file.contains("unittest"), "{file}");
}

#[test]
fn a_project_without_tests_says_so_once() {
    let farm = start();
    farm.repository();
    farm.stub.teach(REPAIR, "say: There is nothing to run.");
    let run = || farm.cli(&["run", "--project", "web", "run: touch new"]).ok();
    run().says(&["no tests were found"]);
    let second = run();
    assert!(!second.stderr.contains("setup") && !second.stderr.contains("warning"), "{second}");
}

#[test]
fn a_label_sets_the_project_up_and_the_file_is_offered_as_a_pull_request() {
    // Gitea would wait for a runner of a workflow, but ignores this file.
    let (ci_file, ci) = (".gitlab-ci.yml", "test: {script: [python3 -B -m unittest]}\n");
    let mut files = FILES;
    files[0] = (ci_file, ci);
    let farm = ForgeFarm::start(start(), TestForge::start(Kind::Gitea), &files);
    let (issue, session) = farm.assign("Add a note", "run: touch note ;; say: Added.");
    let pull = farm.await_ready(&session);
    assert!(pull.body.contains("unittest") && !pull.body.contains("No checks"), "{}", pull.body);
    assert_eq!(farm.repo.file(&pull.branch, ".stratavore.yaml"), None);
    let api = api(&farm);
    assert_eq!(api.get("sessions/web-setup").ok()["session"]["spec"]["session"]["guarded"], true);

    let moved = farm.repo.commit("writer", "main", "Describe", &[("README", "a shop\n")]);
    farm.await_pull(&session, "ready", &format!("passes on main at {moved:.7}"));

    let offer = farm.await_ready("web-setup");
    assert!(farm.repo.file(&offer.branch, ".stratavore.yaml").unwrap().contains("unittest"));
    farm.await_comment(issue, &format!("setup is proposed in #{}.", offer.number));
    eventually_true("a reviewer", TIMEOUT, || farm.repo.requested_reviewers(offer.number) == ["writer"]);
    assert_eq!(farm.session("web-setup")["status_reason"]["kind"], "pull_ready");
    farm.repo.merge("writer", offer.number);
    await_setup(&api, "committed", "web-setup");

    farm.repo.commit(
        "writer",
        "main",
        "Lint",
        &[(ci_file, &format!("{ci}lint: {{script: [sh lint.sh]}}\n"))],
    );
    let (issue, session) = farm.assign("Add another", "run: touch another ;; say: Added.");
    let update = farm.await_ready("web-setup-2");
    assert!(farm.repo.file(&update.branch, ".stratavore.yaml").unwrap().contains("sh lint.sh"));
    farm.await_comment(issue, &format!("setup is proposed in #{}.", update.number));
    let body = eventually("the name of the update", TIMEOUT, || {
        let number = farm
            .pulls()
            .iter()
            .find(|pull| pull["session"] == session)
            .and_then(|pull| pull["number"].as_u64());
        let body =
            number.filter(|number| *number > 0).map(|number| farm.repo.pull(number).body).unwrap_or_default();
        if body.contains("web-setup-2") { Ok(body) } else { Err(body) }
    });
    assert!(body.contains("out of date") && !body.contains("stratavore init"), "{body}");
    assert!(!farm.has_model_read(REPAIR) && !farm.has_model_read("Set up the project's"));
}

#[test]
fn init_sets_a_project_up_from_its_url_without_a_checkout() {
    let farm = laptop_farm();
    let url = move_to_origin(&farm);
    farm.cli(&["init", &url, "--dry-run"]).refused(2, &["needs a checkout"]);
    let ran = farm.cli(&["init", &url]).ok().says(&["created project shop", "1 passed"]);
    assert!(ran.stdout.contains("stored with the project shop"), "{ran}");
    for line in [&["init", &url][..], &["init", "--project", "shop"]] {
        let ran = farm.cli(line).ok();
        assert!(ran.stdout.contains("stored with") && !ran.stderr.contains("created"), "{ran}");
    }
    farm.cli(&["init", &url.replace("shop.git", "other/shop.git")])
        .refused(2, &["does not fetch this repository"]);
    assert!(!farm.work().join(".stratavore.yaml").exists());
    let broken = farm.cli(&["run", "--project", "shop", "run: echo 2 >price"]).exits(10);
    assert!(broken.stdout.contains("1 failed"), "{broken}");
}
