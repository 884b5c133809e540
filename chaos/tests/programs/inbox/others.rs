//! Tests that the permission requests of the real Codex and OpenCode reach the inbox and can be answered there. Messages such as
//! `run: ls` tell the model stub how to respond.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::answer;

/// Not every machine that runs tests lets Codex make its sandbox.
const CODEX: [&str; 2] = ["codex", "--sandbox=danger-full-access"];
const SCRATCH: [&str; 2] = ["--workspace", "scratch"];

#[test]
fn whoever_is_attached_to_codex_sees_its_question_as_text_and_answers_it() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    let script = r"run: rm -rf a; echo one >>went-on ;; run: rm -rf b; touch denied";
    farm.running("web", &SCRATCH, &[&CODEX[..], &[script]].concat());
    let one = farm.await_question("web-1", "echo one");
    farm.await_session("web-1", "waiting", |session| session["state"] == "waiting");
    let (driver, observer) = (
        farm.terminal(&["attach", "web-1"], 30, 100),
        farm.terminal(&["attach", "--observe", "web-1"], 20, 70),
    );
    for terminal in [&driver, &observer] {
        terminal.shows("| rm -rf a; echo one >>went-on");
    }
    driver.shows("Ctrl-] then 1 allow, 2 deny");
    observer.type_bytes(b"\x1d2");
    driver.type_bytes(b"\x1d1");
    assert_eq!(farm.await_receipt(&one)["choice"], "allow");

    let denied = farm.await_question("web-1", "touch denied");
    driver.shows("| rm -rf b; touch denied");
    answer(&farm, &denied, &["--text", "keep the quince"]).ok();
    farm.request_with("keep the quince");
    farm.went_on_once("web-1", &one, "one");
    eventually_true("the question to leave the screen", TIMEOUT, || {
        !driver.grid().lines().concat().contains("wants to use")
    });
    assert_eq!(farm.beside("web-1", "ls"), "went-on\n");
}

#[test]
fn permissions_of_a_codex_chat_and_task_reach_the_inbox() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    let chat = farm.asking(&["--chat"], &[&CODEX[..], &["-a", "untrusted"]].concat());
    farm.say(&chat, r#"run: touch 'a b' "it's""#);
    let id = farm.await_question(&chat, "touch");
    let question = farm.question(&id);
    assert_eq!([&question["tool"], &question["input"]["command"]], ["Bash", r#"touch 'a b' "it's""#]);
    answer(&farm, &id, &["--text", "not those"]).ok();
    farm.await_session(&chat, "idle after receiving the reason for the denial", |it| {
        it["last_sentence"] == "Heard: not those" && it["state"] == "idle"
    });
    let id = farm.ask(&chat, "one");
    answer(&farm, &id, &["allow"]).ok();
    farm.went_on_once(&chat, &id, "one");

    let flags = [&SCRATCH[..], &["--isolation=process"]].concat();
    let task = farm.launch("web", &flags, &["codex", "exec", CODEX[1], "run: rm -rf a; touch made"]);
    let name = text(&task, "name");
    answer(&farm, &farm.await_question(&name, "touch made"), &["allow"]).ok();
    farm.await_runner(&text(&task, "id"), "terminated");
    assert_eq!(farm.beside(&name, "ls"), "made\n");
}

#[test]
fn a_permission_of_opencode_reaches_the_inbox() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    let name = farm.asking(&["-e", r#"OPENCODE_PERMISSION={"bash": "ask"}"#], &["opencode", "acp"]);
    farm.say(&name, "run: echo one >>went-on");
    let id = farm.await_question(&name, "echo one >>went-on");
    assert_eq!(farm.question(&id)["tool"], "Bash");
    answer(&farm, &id, &["always"]).ok();
    farm.went_on_once(&name, &id, "one");
}
