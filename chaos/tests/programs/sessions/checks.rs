//! Tests of a task's checks. The model stub plays what a failed check prints, such as `run: touch fixed`.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::{Value, json};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm};

use super::LEASE;

const FIXABLE: &str = "test -e fixed || { echo 'run: touch fixed'; exit 1; }";

/// It gets no sandbox, so that its checks run only once and see the host's home.
fn task(farm: &SessionFarm, flags: &[&str], arguments: &[&str]) -> String {
    launch(farm, &[flags, &["--isolation=process"]].concat(), &[&CLAUDE[..], &["-p"], arguments].concat())
}

fn launch(farm: &SessionFarm, flags: &[&str], command: &[&str]) -> String {
    text(&farm.launch("web", &[&["--from", "."], flags].concat(), command), "name")
}

#[track_caller]
fn ends(farm: &SessionFarm, name: &str, (code, state, round): (i32, &str, u64)) -> Value {
    let exit = farm.cli(&["wait", name, "--propagate-exit"]);
    assert_eq!(exit.code, Some(code), "{exit}\n{}", farm.cli(&["logs", name]));
    let session = farm.await_session(name, "closed", |session| session["closed"] == true);
    assert!(session["checks"]["state"] == state && session["checks"]["round"] == round, "{session}");
    session
}

#[test]
fn failures_go_back_until_they_are_fixed_and_the_model_cannot_remove_the_checks() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.secret("PASSWORD", "a-made-up-password");
    farm.repository();
    std::fs::write(
        farm.work().join(".stratavore.yaml"),
        format!("checks: |\n  echo $PASSWORD; echo; {FIXABLE}"),
    )
    .unwrap();
    let name = launch(
        &farm,
        &["--isolation", "sandbox"],
        &[&CLAUDE[..], &["-p", "run: rm .stratavore.yaml"]].concat(),
    );
    ends(&farm, &name, (0, "passed", 1));
    let request = farm.request_with("round 1 of 3");
    assert!(
        request.contains("rm .stratavore.yaml")
            && request.contains("[secret]")
            && !request.contains("made-up-password")
    );
    farm.cli(&["resume", &name, "-m", "run: rm fixed"]).ok();
    assert_eq!(ends(&farm, &name, (0, "passed", 1))["turns"], 4);
}

#[test]
fn a_message_during_the_checks_gets_its_turn_and_is_checked_too() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let name = task(
        &farm,
        &["--check", "until test -e go; do sleep 0.1; done; test ! -e bad", "--check-rounds", "0"],
        &["say: Done"],
    );
    let session = farm.await_session(&name, "checking", |session| session["checks"]["state"] == "running");
    assert_eq!(session["state"], "working");
    farm.say(&name, "run: touch bad");
    farm.beside(&name, "touch go");
    assert_eq!(ends(&farm, &name, (10, "failed", 0))["turns"], 2);
}

#[test]
fn the_real_claude_code_and_codex_fix_a_failure_in_the_same_conversation() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    for (word, format) in [("quince", &[][..]), ("medlar", &["--output-format=json"])] {
        let name = task(&farm, &["--check", FIXABLE], &[format, &[&format!("say: {word}")]].concat());
        farm.await_session(&name, "checked", |session| session["checks"]["state"] == "passed");
        ends(&farm, &name, (0, "passed", 1));
        assert!(farm.request_with("round 1 of 3").contains(word));
    }
    let codex = ["codex", "exec", "--sandbox=danger-full-access", "say: sorb"];
    ends(&farm, &launch(&farm, &["--check", FIXABLE, "--isolation=process"], &codex), (0, "passed", 1));
    assert!(farm.request_with("round 1 of 3").contains("say: sorb"));
}

#[test]
fn g6_the_rounds_are_bounded_through_a_move_and_a_death_during_the_checks() {
    let mut farm = SessionFarm::start(Plan::default().lease(LEASE).configured("sessions: {hold: 20s}\n"), 2);
    farm.repository();
    let check = "until rm $HOME/go 2>/dev/null; do sleep 0.1; done; false";
    let name = task(&farm, &["--check", check, "--check-rounds", "2"], &["say: Done"]);
    let checks_on = |farm: &SessionFarm, host: usize, round: u64| {
        farm.await_session(&name, "checking", |session| {
            let checks = &session["checks"];
            checks["state"] == "running"
                && checks["round"] == round
                && session["checkpoint"]["turn"] == round + 1
                && session["host"] == format!("host-{host}")
        });
    };
    let go = |farm: &SessionFarm, host| std::fs::write(farm.disk(host).join("home/go"), "").unwrap();
    farm.await_session(&name, "working", |session| session["state"] == "working");
    let first = farm.host_of(&name);
    checks_on(&farm, first, 0);
    go(&farm, 1 - first);
    farm.cli(&["move", &name, "--now", "--to", &format!("host-{}", 1 - first)]).ok();
    checks_on(&farm, 1 - first, 1);
    farm.destroy(1 - first);
    go(&farm, first);
    checks_on(&farm, first, 2);
    go(&farm, first);
    ends(&farm, &name, (10, "failed", 2));
    let said = farm.said(&name, "transcript", "person");
    assert!(
        said.len() == 3 && said[1].contains("round 1 of 2") && said[2].contains("round 2 of 2"),
        "{said:?}"
    );
}

#[test]
fn a_plain_command_is_checked_once_and_bad_checks_never_pass() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let flags = ["--check", "test -e made"];
    ends(&farm, &launch(&farm, &flags, &["touch", "made"]), (0, "passed", 0));
    let failed = ends(&farm, &launch(&farm, &flags, &["true"]), (10, "failed", 0));
    assert_eq!(failed["detail"], "a check has failed: `test -e made` exited with 1");
    assert_eq!(
        farm.cli(&["wait", &launch(&farm, &flags, &["sh", "-c", "exit 4"]), "--propagate-exit"]).code,
        Some(4)
    );
    for refused in [
        &["--check", "true", "--", "claude"][..],
        &["--check", " ", "--", "true"],
        &["--pr", "--workspace", "path"],
    ] {
        assert_eq!(farm.cli(&[&["launch", "web"], refused].concat()).code, Some(2), "{refused:?}");
    }
    farm.laptop("echo 'checks: {comands: make}' >.stratavore.yaml");
    farm.cli(&["launch", "web", "--from", ".", "--", "true"]).refused(2, &["checks has no key comands"]);
}

#[test]
fn task_files_and_mcp_take_checks() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.cli(&[&["new", "web", "--"], &CLAUDE[..]].concat()).ok();
    farm.cli(&["projects", "set", "web", "--sandbox-tasks=false"]).ok();
    farm.laptop("echo '- {name: filed, task: hello, checks: [exit 0, exit 1], check_rounds: 1}' >tasks.yaml");
    farm.cli(&["launch", "web", "--from", ".", "-f", "tasks.yaml"]).ok();
    ends(&farm, "filed", (10, "failed", 1));

    let mut server = farm
        .cli_command(&["mcp", "--project", "web"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let hello = json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}});
    let start = json!({"prompt": "hello", "name": "called", "files": "here", "checks": [FIXABLE], "wait_seconds": 200});
    for request in [
        json!({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": hello}),
        json!({"jsonrpc": "2.0", "method": "notifications/initialized"}),
        json!({"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": {"name": "start_session", "arguments": start}}),
    ] {
        writeln!(server.stdin.as_ref().unwrap(), "{request}").unwrap();
    }
    let answer = BufReader::new(server.stdout.take().unwrap()).lines().nth(1).unwrap().unwrap();
    server.wait().unwrap();
    assert!(answer.contains(r#""answer":"Heard: hello""#), "{answer}");
    ends(&farm, "called", (0, "passed", 1));
}
