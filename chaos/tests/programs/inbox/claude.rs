//! Tests that the questions of the real Claude Code reach the inbox and can be answered there. Messages such as
//! `run: ls ;; ask: Blue?` tell the model stub how to respond. The prefix `s7_` marks tests of rule S7 in docs/internals/protocol.md: the
//! first answer wins.

use rustix::process::Signal;
use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::inbox::ASKING_CLAUDE;
use stratavore_chaos::processes::signal;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{ALL_EVENTS, answer, events_of};

/// Presses `key` until the question is no longer open, because a dialog ignores keys just after it appears.
fn press(farm: &SessionFarm, name: &str, id: &str, key: &str) {
    eventually_true("the dialog", TIMEOUT, || {
        farm.cli(&["screen", name]).stdout.contains("Do you want to proceed?")
    });
    eventually_true("the dialog to accept the key", TIMEOUT, || {
        if farm.cli(&["screen", name]).stdout.contains("Do you want to proceed?") {
            farm.cli(&["send", name, key]).ok();
            std::thread::sleep(std::time::Duration::from_secs(3));
        }
        farm.question(id)["state"] != "open"
    });
}

#[test]
fn s7_a_terminal_session_gets_answers_from_the_inbox_across_an_agent_restart_and_from_the_terminal() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    let script = "run: echo one >>went-on ;; run: echo two >>went-on; until [ -e go ]; do sleep 0.2; done ;; \
        run: touch denied ;; ask: Blue? ;; run: touch dismissed";
    farm.running("web", &["--workspace", "scratch"], &[&ASKING_CLAUDE[..], &[script]].concat());
    let one = farm.await_question("web-1", "echo one");
    assert_eq!(farm.question(&one)["input"]["command"], "echo one >>went-on");
    assert_eq!(farm.metric(0, "stratavore_questions_open"), Ok(1.0));

    // The answer is committed while the host's agent is frozen. That agent is then killed, and its successor delivers the answer.
    let agent = farm.agent_pid(0);
    signal(agent, Signal::STOP);
    answer(&farm, &one, &["allow"]).ok();
    signal(agent, Signal::KILL);
    let confirmed = farm.await_receipt(&one);
    assert_eq!([&confirmed["state"], &confirmed["answered_through"]], ["answered", "cli"]);
    assert_eq!(events_of(&farm, &one), ALL_EVENTS);

    // A question that is answered at the terminal leaves the inbox while its command still runs.
    let two = farm.await_question("web-1", "echo two");
    press(&farm, "web-1", &two, "\r");
    assert_eq!(farm.await_receipt(&two)["answered_through"], "terminal");
    answer(&farm, &two, &["deny"]).refused(5, &["answered at the terminal"]);
    farm.beside("web-1", "touch go");

    let denied = farm.await_question("web-1", "touch denied");
    answer(&farm, &denied, &["--text", "yes, but use the quince"]).ok();
    farm.request_with("use the quince");
    let options = farm.await_question("web-1", "Blue?");
    assert_eq!(farm.question(&options)["choices"], json!(["Yes", "No"]));
    answer(&farm, &options, &["2"]).ok();
    farm.request_with(r#"\"Blue?\"=\"No\""#);
    assert_eq!(
        [denied, options].map(|id| text(&farm.await_receipt(&id), "answered_through")),
        ["cli", "cli"]
    );

    let dismissed = farm.await_question("web-1", "touch dismissed");
    press(&farm, "web-1", &dismissed, "\x1b");
    assert_ne!(farm.await_receipt(&dismissed)["answered_through"], "cli");
    answer(&farm, &dismissed, &["allow"]).refused(5, &["terminal"]);
    assert_eq!(farm.beside("web-1", "ls; cat went-on"), "go\nwent-on\none\ntwo\n");
    eventually_true("the hooks to end", TIMEOUT, || {
        !farm.processes().iter().any(|it| it.arguments.get(1).is_some_and(|word| word == "session-question"))
    });
}

#[test]
fn plans_and_sub_agent_questions_can_be_answered_and_always_is_remembered() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    let script = "plan: First paint it red. ;; plan: First paint it green. ;; run: touch a ;; run: touch b ;; \
        agent: run: mkfifo of-the-sub-agent";
    farm.running("web", &["--workspace", "scratch"], &["claude", "--permission-mode", "plan", script]);
    let red = farm.await_question("web-1", "paint it red");
    assert_eq!(farm.question(&red)["kind"], "plan");
    answer(&farm, &red, &["deny", "--text", "not red"]).ok();
    farm.request_with("not red");
    answer(&farm, &farm.await_question("web-1", "paint it green"), &["allow"]).ok();
    answer(&farm, &farm.await_question("web-1", "touch a"), &["always"]).ok();

    let hidden = farm.await_question("web-1", "mkfifo");
    let terminal = farm.terminal(&["attach", "web-1"], 30, 100);
    terminal.shows("| mkfifo of-the-sub-agent");
    terminal.type_bytes(b"\x1d1");
    assert_eq!(farm.await_receipt(&hidden)["answered_through"], "cli");
    eventually_true("the sub-agent's command to run", TIMEOUT, || {
        farm.beside("web-1", "ls") == "a\nb\nof-the-sub-agent\n"
    });
    assert_eq!(farm.cli(&["inbox", "--all", "-o", "json"]).ok().items("QuestionList").len(), 4);
}

#[test]
fn questions_of_a_chat_and_of_tasks_reach_the_inbox() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    let chat = farm.asking_claude();
    let id = farm.ask(&chat, "one");
    answer(&farm, &id, &["Allow"]).ok();
    farm.went_on_once(&chat, &id, "one");
    farm.say(&chat, "ask: Which fruit?");
    answer(&farm, &farm.await_question(&chat, "Which fruit?"), &["--text", "a medlar"]).ok();
    farm.request_with("a medlar");

    // If the user chooses an output format, Stratavore does not read the program's output, and the question arrives through a hook.
    for (name, format) in [("driven", &[][..]), ("raw", &["--output-format", "json"])] {
        let command = [&ASKING_CLAUDE[..], format, &["-p", "run: touch made"]].concat();
        let runner = text(
            &farm.launch("web", &["--workspace", "scratch", "--name", name, "--isolation=process"], &command),
            "id",
        );
        let id = farm.await_question(name, "touch made");
        answer(&farm, &id, &["allow"]).ok();
        farm.await_runner(&runner, "terminated");
        eventually_true("the receipt", TIMEOUT, || farm.question(&id)["state"] == "answered");
        assert_eq!(farm.beside(name, "ls"), "made\n");
    }
}

#[test]
fn the_hook_of_an_isolated_session_reaches_the_inbox() {
    let Some(farm) = crate::isolation::farm_of(SessionFarm::with_real_agents) else { return };
    let command = [&ASKING_CLAUDE[..], &["run: echo one >>went-on"]].concat();
    farm.running("web", &["--workspace", "scratch", "--isolation", "user"], &command);
    let id = farm.await_question("web-1", "echo one");
    answer(&farm, &id, &["allow"]).ok();
    assert_eq!(farm.went_on_once("web-1", &id, "one")["answered_through"], "cli");
}

/// The model stub cannot answer auto mode's safety check, so Claude Code opens a dialog, and runs no hook for it.
#[test]
fn a_dialog_without_a_hook_is_listed_until_the_terminal_answers_it() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    farm.running(
        "web",
        &["--workspace", "scratch"],
        &["claude", "--permission-mode", "auto", "run: mkfifo a"],
    );
    let id = farm.await_question("web-1", "only in its own terminal");
    assert_eq!(farm.question(&id)["kind"], "terminal");
    answer(&farm, &id, &["--text", "no"]).refused(2, &["stratavore attach web-1"]);
    eventually_true("Esc to end the dialogs", TIMEOUT, || {
        farm.cli(&["send", "web-1", "--key", "esc"]).ok();
        std::thread::sleep(std::time::Duration::from_secs(2));
        farm.question(&id)["state"] != "open"
    });
    assert_eq!(farm.await_receipt(&id)["answered_through"], "terminal");
}
