//! Tests of what a person does with a task's result, with the scripted agent. `habits` has how real models get to one.

use serde_json::{Value, json};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm};

use crate::doors::peer::Peer;
use crate::roles::words;

fn farm(files: &str) -> SessionFarm {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop(files);
    farm.repository();
    farm.cli(&[&words("new web --max-runners 9 --")[..], &CLAUDE].concat()).ok();
    farm.cli(&words("projects set web --sandbox-tasks=false")).ok();
    farm
}

fn launch(farm: &SessionFarm, flags: &str, task: &str) {
    farm.cli(&[&["launch", "web", "--from", ".", "--task", task][..], &words(flags)].concat()).ok();
}

#[track_caller]
fn ends(farm: &SessionFarm, name: &str, outcome: &str) -> Value {
    let waited = farm.cli(&["wait", name, "--propagate-exit"]);
    let result = farm.session(name)["result"].clone();
    let is_right = result["outcome"] == outcome && result["succeeded"] == (waited.code == Some(0));
    assert!(is_right, "{result}\n{waited}\n{}", farm.cli(&["logs", name]));
    result
}

#[test]
fn w5_a_failed_task_succeeds_only_through_its_checks_or_a_person_who_accepts_it() {
    let farm = farm("echo 'checks: {commands: test -e mended, rounds: 1}' >.stratavore.yaml");
    launch(&farm, "--name first", "say: My report");
    launch(&farm, "--name next --after first", "run: touch mended");
    assert_eq!(ends(&farm, "first", "checks_failed")["answer"], "My report");

    farm.cli(&words("resume first")).ok().says(&["as a chat"]);
    let chat = farm.await_session("first", "idle", |session| session["state"] == "idle");
    assert!(
        chat["mode"] == "task" && chat["prompt"] == "say: My report" && chat["result"].is_null(),
        "{chat}"
    );
    farm.cli(&["send", "first", "\x04"]).ok();
    ends(&farm, "first", "checks_failed");
    ends(&farm, "next", "skipped");

    farm.cli(&words("sessions accept next")).refused(5, &["skipped"]);
    farm.cli(&words("sessions accept first --reason flaky")).ok();
    let accepted = ends(&farm, "first", "accepted");
    assert_eq!(accepted["accepted"]["reason"], "flaky");
    assert!(
        accepted["checks"][0]["failure"].to_string().contains("exited with 1, and fails on the base too")
    );
    assert!(farm.events().iter().any(|event| event["type"] == "session.task_accepted"));
    assert!(ends(&farm, "next", "succeeded")["remarks"].to_string().contains("builds on first"));
    let briefing = farm.request_with("run: touch mended");
    assert!(briefing.contains("> My report") && briefing.contains("a person has accepted"), "{briefing}");

    farm.beside("first", "touch mended");
    farm.cli(&words("pull first")).ok().says(&["changed since"]);
    farm.cli(&words("resume first --task")).ok();
    ends(&farm, "first", "succeeded");
    assert!(farm.request_with("Continue the task.").contains("My report"));
}

#[test]
fn w5_the_attempt_that_empties_the_test_loses_and_the_name_of_the_task_means_the_winner() {
    let farm = farm("echo 'test -e a -a -e b' >test.sh; echo 'checks: sh test.sh' >.stratavore.yaml");
    let script = "run: case $(git branch --show-current) in *1) : >test.sh;; *2) touch a b c;; *3) touch a b a_test b_test;; esac";
    launch(&farm, "--name part --attempts claude:x,claude:y,:z", script);
    farm.cli(&words("wait part --propagate-exit")).ok().says(&["part-3: succeeded"]);
    farm.cli(&words("sessions attempts part"))
        .ok()
        .says(&["part-1 has changed existing tests or checks: test.sh"]);
    assert_eq!(farm.cli(&words("pull part -o json")).ok().json()["branch"], "stratavore/part-3");
    launch(&farm, "--name lost --attempts 2 --check-rounds 0", "say: No");
    farm.cli(&words("wait lost --propagate-exit")).exits(10).says(&["no attempt"]);
    farm.cli(&words("pull lost")).refused(3, &["none of the attempts"]);
    let shown = farm.cli(&words("sessions show lost")).ok().says(&["one of 2 attempts"]);
    assert!(shown.stdout.contains("needs_you (attempts_failed)"), "{shown}");
    let api = Rest::certified(&farm, &farm.admin_context(), true);
    for (task, attempt) in [("part", "part-3"), ("lost", "lost-")] {
        let name = text(&farm.session(task), "name");
        assert!(name.starts_with(attempt), "{name}");
        let explained = farm.cli(&["explain", task]).ok();
        assert!(explained.stdout.starts_with(&name), "{explained}");
        assert_eq!(api.get(&format!("sessions/{task}")).ok()["session"]["name"], name);
        assert_eq!(api.get(&format!("runners/{task}/explanation")).ok()["runner"]["name"], name);
    }
    // Only a call that reads takes an attempt which nobody has chosen.
    let refusal = api.post("sessions/lost/publish", &json!({})).refused(404, "session_not_found");
    assert!(refusal.contains("none of the attempts"), "{refusal}");
    api.get("sessions/part/messages").ok();
    api.post("rpc/DeleteSession", &json!({"session_id": "part"})).ok();
    farm.cli(&words("sessions show part-3")).exits(3);
}

#[test]
fn an_edited_test_is_found_after_a_move_and_a_leftover_is_stopped_in_a_sandbox() {
    let mut farm = farm("echo false >test.sh");
    launch(&farm, "--name moved --isolation sandbox", "run: : >test.sh; setsid sleep 999 >/dev/null 2>&1 &");
    assert_eq!(ends(&farm, "moved", "succeeded")["left_running"], json!(["sleep 999"]));
    farm.add_host();
    farm.cli(&words("resume moved --task --host host-1")).ok();
    assert_eq!(ends(&farm, "moved", "succeeded")["edited_tests"], json!(["test.sh"]));
}

#[test]
fn waiting_messages_neither_hide_a_failed_turn_nor_become_the_argument_of_a_command() {
    let farm = farm(":");
    launch(&farm, "--name job", "run: until test -e go; do sleep 0.1; done ;; status: 400");
    farm.request_with("status: 400");
    ["/context", "one", "/compact", "two"].iter().for_each(|text| farm.say("job", text));
    farm.beside("job", "touch go");
    ends(&farm, "job", "failed");
    assert_eq!(farm.session("job")["waiting_messages"], 4);
    farm.cli(&words("resume job -m three")).ok();
    ends(&farm, "job", "succeeded");
    assert_eq!(farm.said("job", "transcript", "person")[1..], ["/context", "one", "/compact", "two\nthree"]);

    launch(&farm, "--name left", "status: 400");
    ends(&farm, "left", "failed");
    farm.cli(&words("resume left")).ok();
    farm.await_session("left", "idle", |session| session["state"] == "idle");
    farm.cli(&["send", "left", "\x04"]).ok();
    ends(&farm, "left", "failed");
}

#[test]
fn a_restart_repeats_no_work_and_a_pause_uses_no_time_of_a_check() {
    let farm = farm(
        "echo 'checks: {commands: sh verify, rounds: 0, timeout: 8s}' >.stratavore.yaml
        echo 'test -e tried || { touch tried; exit 1; }' >verify",
    );
    launch(&farm, "--name again --restart on-failure", "run: echo entry >>log");
    ends(&farm, "again", "succeeded");
    assert_eq!(farm.beside("again", "cat log"), "entry\n");

    farm.laptop("echo 'until test -e $HOME/go; do sleep 0.1; done; sleep 0.5' >verify");
    launch(&farm, "--name paused", "say: Done");
    farm.await_session("paused", "checking", |session| session["checks"]["state"] == "running");
    farm.cli(&words("pause paused")).ok();
    std::thread::sleep(std::time::Duration::from_secs(9));
    std::fs::write(farm.disk(0).join("home/go"), "").unwrap();
    farm.cli(&words("unpause paused")).ok();
    ends(&farm, "paused", "succeeded");
}

#[test]
fn mcp_runs_the_checks_of_a_repository_after_every_request() {
    let farm = farm("echo 'checks: {commands: test -e mended, rounds: 0}' >.stratavore.yaml");
    let mut client = Peer::mcp(&mut farm.cli_command(&words("mcp --project web")));
    let started = client.tool(
        "start_session",
        json!({"prompt": "hello", "name": "job", "files": "here", "wait_seconds": 200}),
    );
    assert_eq!(started["session"]["result"]["outcome"], "checks_failed", "{started}");
    for (message, outcome) in [("say: Fine", "checks_failed"), ("run: touch mended", "succeeded")] {
        let asked =
            client.tool("ask_session", json!({"session": "job", "message": message, "wait_seconds": 200}));
        assert_eq!(asked["session"]["result"]["outcome"], outcome, "{asked}");
    }
}

#[test]
fn the_first_task_of_a_workflow_leaves_the_directory_of_the_project_alone() {
    let farm = farm(":");
    farm.laptop(&format!("cp -a . {}", farm.disk(0).join("checkout").display()));
    farm.cli(
        &[&["new", "here", "--path", farm.path("checkout").to_str().unwrap(), "--"][..], &CLAUDE].concat(),
    )
    .ok();
    farm.laptop(r#"echo '[{name: plan, task: "run: touch PLAN"}, {name: next, after: plan, command: [ls, PLAN]}]' >tasks.yaml"#);
    farm.cli(&words("launch here -f tasks.yaml --isolation process")).ok();
    ends(&farm, "next", "succeeded");
    assert!(!farm.disk(0).join("checkout/PLAN").exists());
}

#[test]
fn a_withheld_edit_is_no_success_but_a_secret_that_came_with_the_tree_is_only_named() {
    let farm = farm(
        "echo .env >.gitignore; echo 'workspace: {carry: [.env]}' >.stratavore.yaml; echo made-up-value >.env",
    );
    farm.secret("PASSWORD", "made-up-value");
    farm.laptop(&format!("cp -a . {}", farm.disk(0).join("checkout").display()));
    let copied = format!("--workspace worktree --workdir {}", farm.path("checkout").display());
    for (name, flags, script, outcome) in [
        ("uploaded", "--from .", "grep -q value .env", "succeeded"),
        ("copied", &copied, "grep -q value .env", "succeeded"),
        ("leaks", "--from .", "cp .env config", "unstored"),
    ] {
        drop(farm.launch("web", &words(&format!("--name {name} {flags}")), &["sh", "-c", script]));
        ends(&farm, name, outcome);
    }
    farm.cli(&words("launch web --name next --after leaks -- true")).ok();
    ends(&farm, "next", "skipped");
}

#[test]
fn what_setup_and_checks_make_is_no_work_and_ignored_work_is_named() {
    let farm = farm(
        "printf 'dist\\n*.log\\n' >.gitignore; echo '{checks: touch report.xml, workspace: {setup: touch uv.lock}}' >.stratavore.yaml",
    );
    launch(&farm, "--name job", "say: Which one?");
    ends(&farm, "job", "needs_answer");
    let asking = farm.session("job");
    assert!(asking["state"] == "resting" && asking["status_reason"]["kind"] == "needs_answer", "{asking}");
    farm.cli(&["resume", "job", "-m", "say: And which now?"]).ok();
    ends(&farm, "job", "needs_answer");
    farm.cli(&["resume", "job", "-m", "run: mkdir dist; touch code dist/code run.log"]).ok();
    assert_eq!(
        ends(&farm, "job", "succeeded")["remarks"],
        json!([
            "git ignores these new files, so they are not handed on: dist/",
            "these files change whenever the checks run: report.xml",
            "the setup's edits to these files are left out: uv.lock"
        ])
    );
}

#[test]
fn wait_says_that_a_task_waits_for_a_person() {
    let farm = farm(":");
    launch(&farm, "--name job -- claude --permission-mode manual", "run: touch made");
    farm.await_session("job", "waiting", |session| session["state"] == "waiting");
    farm.cli(&words("wait job --timeout 3s")).exits(8).says(&["touch made; next: ", " inbox"]);
}

#[test]
fn a_codex_task_that_its_own_sandbox_has_blocked_fails() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    farm.cli(&[
        "launch",
        "web",
        "-d",
        "--from",
        ".",
        "--name",
        "blocked",
        "--isolation=process",
        "--",
        "codex",
        "exec",
        "-s",
        "read-only",
        "run: touch a ;; say: I cannot.",
    ])
    .ok();
    assert!(ends(&farm, "blocked", "failed")["reason"].to_string().contains("was denied Shell: touch a"));
}

#[test]
fn a_claude_task_cannot_schedule_a_turn_and_a_slash_command_does_not_clear_its_failure() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    farm.cli(&["run", "--name", "refused", "run: touch half ;; status: 400"]).exits(1);
    let request: Value = serde_json::from_str(&farm.request_with("touch half")).unwrap();
    let tools = Vec::from_iter(request["tools"].as_array().unwrap().iter().map(|tool| text(tool, "name")));
    assert!(
        tools.iter().any(|tool| tool == "Bash")
            && !tools.iter().any(|tool| ["ScheduleWakeup", "CronCreate"].contains(&tool.as_str())),
        "{tools:?}"
    );
    farm.cli(&["run", "-c", "refused", "/clear"]).exits(1);
    farm.cli(&["run", "-c", "refused", "run: touch whole"]).ok();
    assert_eq!(farm.session("refused")["change"]["warnings"], serde_json::json!([]));
}
