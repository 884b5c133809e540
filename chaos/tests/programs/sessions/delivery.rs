//! Only a session's own work is stored, excused and delivered, wherever it works and whatever interrupts it.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::LEASE;
use crate::roles::words;

/// The test `fixed` passes if the file of that name says so.
const JUNIT_CHECK: &str = r#"echo out.xml >.gitignore; echo no >fixed
    echo 'checks: [{run: sh check, junit: out.xml}]' >.stratavore.yaml
    cat >check <<'END'
test ! -e "$HOME/hold" || git symbolic-ref -q HEAD || { touch "$HOME/held"; while test -e "$HOME/hold"; do sleep 0.1; done; }
grep -q yes fixed || failure='<failure/>'
echo "<testsuite><testcase name='other'/><testcase name='fixed'>$failure</testcase></testsuite>" >out.xml
test -z "$failure"
END"#;

fn task(farm: &SessionFarm, flags: &str, prompt: &str) {
    farm.cli(&[&words("launch web --detach")[..], &words(flags), &["--"], &CLAUDE, &["-p", prompt]].concat())
        .ok();
}

#[track_caller]
fn result(farm: &SessionFarm, name: &str) -> serde_json::Value {
    let has_ended = |session: &serde_json::Value| session["closed"] == true && session["result"].is_object();
    farm.await_session(name, "ended", has_ended)["result"].clone()
}

#[test]
fn a_session_in_the_projects_directory_does_not_store_a_hidden_edit() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let checkout = farm.disk(0).join("checkout").display().to_string();
    farm.laptop(&format!(
        "git clone -q . {checkout}; cd {checkout}; git update-index --skip-worktree README; echo own-password >>README"
    ));
    farm.cli(&words("new web")).ok();
    let workdir = farm.path("checkout").display().to_string();
    let flags = ["launch", "web", "--detach", "--name", "here", "--workspace", "path", "--workdir", &workdir];
    farm.cli(&[&flags[..], &["--chat", "--"], &CLAUDE].concat()).ok();
    farm.await_session("here", "started", |session| {
        session["tree"].is_string() && session["state"] != "starting"
    });
    farm.beside("here", "grep own-password README; echo work >new");
    farm.cli(&words("pull here --into ../copy")).ok();
    assert_eq!(farm.laptop("cat ../copy/README ../copy/new"), "first\nwork\n");
}

#[test]
fn a_task_in_a_subdirectory_has_guards_and_leaves_out_the_edits_of_its_setup() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop(
        "mkdir api; printf '.env\\ndeps\\n' >.gitignore; cd api; echo 1 >lock; echo KEY=my-own >.env
        echo 'workspace: {carry: [.env], setup: echo 2 >lock; touch made; mkdir deps; touch deps/x}' >.stratavore.yaml",
    );
    farm.repository();
    for isolation in ["process", "sandbox"] {
        let flags = format!("--from api --isolation {isolation} --check-rounds 1 --name {isolation}");
        task(&farm, &flags, "run: touch new");
        let found = result(&farm, isolation);
        assert_eq!(found["outcome"], "succeeded", "{found}");
        let pulled = farm.cli(&["pull", isolation]).ok();
        assert_eq!(pulled.stderr.matches("left out: lock, made").count(), 1, "{pulled}");
        assert_eq!(farm.session(isolation)["files_changed"], 1);
        assert_eq!(farm.laptop(&format!("git diff --name-only main stratavore/{isolation}")), "api/new\n");

        task(&farm, &format!("{flags}-copy"), &format!("run: cp .env {isolation}"));
        farm.request_with(&format!("{isolation} is a copy of a file that the session only carries"));
        assert_eq!(result(&farm, &format!("{isolation}-copy"))["succeeded"], false);
    }
}

#[test]
fn a_test_that_uploaded_or_inherited_files_have_fixed_is_not_excused() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop(JUNIT_CHECK);
    farm.repository();
    let flags = "--isolation process --check-rounds 0";
    task(&farm, &format!("{flags} --from . --name fix"), "run: echo yes >fixed");
    task(&farm, &format!("{flags} --after fix --name inherited"), "run: echo never >fixed");
    task(&farm, &format!("{flags} --from . --name unfixed"), "run: echo never >fixed");
    farm.laptop("echo yes >fixed");
    task(&farm, &format!("{flags} --from . --name uploaded"), "run: echo never >fixed");
    for (name, verdict) in
        [("inherited", "regression"), ("uploaded", "regression"), ("unfixed", "already_failing")]
    {
        let found = result(&farm, name);
        assert_eq!(found["tests"][0]["verdicts"][verdict], 1, "{name}: {found}");
    }
}

#[test]
fn a_task_that_is_stopped_while_its_checks_run_on_the_base_keeps_its_work() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop(JUNIT_CHECK);
    farm.repository();
    let home = farm.disk(0).join("home");
    std::fs::write(home.join("hold"), "").unwrap();
    task(&farm, "--isolation process --from . --name work", "run: echo work >new");
    eventually_true("the checks to run on the base", TIMEOUT, || home.join("held").exists());
    farm.rest("work");
    farm.cli(&words("pull work")).ok();
    assert_eq!(farm.laptop("git show stratavore/work:new"), "work\n");
}

#[test]
fn a_host_that_is_lost_during_the_setup_leaves_none_of_its_edits_as_work() {
    let mut farm = SessionFarm::start(
        Plan::default().lease(LEASE).configured("sessions: {hold: 20s, task_hold: 20s}\n"),
        1,
    );
    farm.laptop(
        r#"echo 'workspace: {setup: sh set-up}' >.stratavore.yaml
        echo 'test -e "$HOME/hold" || exit 0; echo half | tee README part; touch "$HOME/held"; sleep 9999' >set-up"#,
    );
    farm.repository();
    let home = farm.disk(0).join("home");
    std::fs::write(home.join("hold"), "").unwrap();
    task(&farm, "--isolation process --from . --name work", "run: cp part seen");
    eventually_true("the setup to be half done", TIMEOUT, || home.join("held").exists());
    // This takes a checkpoint.
    farm.cli(&words("pull work --into ../copy")).ok();
    assert_eq!(farm.laptop("cat ../copy/part"), "half\n");
    farm.add_host();
    farm.await_deadlines();
    farm.destroy(0);
    assert_eq!(result(&farm, "work")["outcome"], "succeeded");
    farm.cli(&words("pull work")).ok();
    assert_eq!(farm.laptop("git diff --name-only main stratavore/work"), "seen\n");
}
