//! A message reaches a working agent with its next tool call, or interrupts it (rule S11 in docs/internals/protocol.md).

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::LEASE;

/// A tool call of Claude Code's that lasts until its driver has a message for it.
pub(crate) const UNTIL_HELD: &str =
    r#"until grep -q 'held":."' $CLAUDE_CONFIG_DIR/run/mail-asking.json; do sleep 0.1; done"#;
const CODEX: [&str; 3] = ["codex", "--sandbox", "danger-full-access"];
const CODEX_EXEC: [&str; 3] = ["codex", "exec", "--sandbox=danger-full-access"];

fn launch(farm: &SessionFarm, flags: &[&str], command: &[&str]) -> String {
    text(&farm.launch("web", &[&["--from", "."], flags].concat(), command), "name")
}

fn task(farm: &SessionFarm, flags: &[&str], prompt: &str) -> String {
    launch(farm, flags, &[&CLAUDE[..], &["-p", prompt]].concat())
}

fn await_file(farm: &SessionFarm, name: &str, file: &str) {
    eventually_true(file, TIMEOUT, || farm.cli(&["exec", name, "--", "test", "-e", file]).code == Some(0));
}

fn await_log(farm: &SessionFarm, name: &str, words: &str) -> String {
    eventually_true(words, TIMEOUT, || farm.cli(&["logs", name]).stdout.contains(words));
    farm.cli(&["logs", name]).stdout
}

fn await_held(farm: &SessionFarm, name: &str) {
    farm.beside(name, r#"until grep -q 'held":."' ../agent/run/mail-asking.json; do sleep 0.1; done"#);
}

#[track_caller]
fn succeeds(farm: &SessionFarm, name: &str) -> Value {
    let exit = farm.cli(&["wait", name, "--propagate-exit"]);
    assert_eq!(exit.code, Some(0), "{exit}\n{}", farm.cli(&["logs", name]));
    let session = farm.await_session(name, "closed", |session| session["closed"] == true);
    assert!(session["result"]["outcome"] == "succeeded" && session["waiting_messages"] == 0, "{session}");
    assert!(!session.to_string().contains("twice"), "{session}");
    session
}

#[track_caller]
fn assert_said_once(farm: &SessionFarm, name: &str, words: &str) {
    let said = farm.said(name, "transcript", "person");
    assert_eq!(said.concat().matches(words).count(), 1, "{said:?}");
    assert_eq!(farm.request_with(words).matches(words).count(), 1, "{name}: {words}");
}

/// Each call ends two seconds after the host has got its message. The benchmark `corrections` measures the time until then.
#[test]
fn s11_each_of_twenty_corrections_is_in_the_next_request_of_claude_code_once() {
    const COUNT: usize = 20;
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let handed = "$CLAUDE_CONFIG_DIR/run/mail-handed.json";
    let call = |step| format!("run: until grep -qs 'file {step}[.]' {handed}; do sleep 0.1; done; sleep 2");
    let script = Vec::from_iter((0..COUNT).map(call));
    let name = task(&farm, &["--isolation", "sandbox"], &script.join(" ;; "));
    for step in 0..COUNT {
        let words = format!("STOP, wrong file {step}.");
        eventually_true("the call", TIMEOUT, || farm.stub.requests().len() > step);
        farm.cli(&["run", "--continue", &name, "-d", &words]).ok();
    }
    let session = succeeds(&farm, &name);
    let requests = farm.stub.requests();
    assert_eq!((requests.len(), &session["turns"]), (COUNT + 1, &1.into()));
    for step in 0..COUNT {
        let words = format!("STOP, wrong file {step}.");
        let counts = Vec::from_iter(requests.iter().map(|request| request.body.matches(&words).count()));
        assert_eq!(counts, Vec::from_iter((0..=COUNT).map(|at| usize::from(at > step))), "{words}");
        assert_said_once(&farm, &name, &words);
    }
}

/// Corrects the first turn, and interrupts what follows. A task gets both in one run.
fn assert_is_corrected_and_interrupted(farm: &SessionFarm, name: &str, word: &str) {
    await_file(farm, name, "first");
    let correction = format!("run: touch second; sleep 1000 # {word}");
    let sent = farm.cli(&["run", "-c", name, "-d", &correction]).ok();
    assert!(sent.stderr.contains("with its next tool call"), "{sent}");
    // A chat with Codex does not wait for the end of the call.
    farm.beside(
        name,
        r#"until test -e second || grep -q 'held":."' ../agent/run/mail-asking.json; do sleep 0.1; done; touch go"#,
    );
    await_file(farm, name, "second");
    assert_eq!(farm.session(name)["turns"], 0);
    let last = format!("say: Stopped at {word}.");
    farm.cli(&["run", "-c", name, "--interrupt", &last]).ok();
    let session = farm.await_session(name, "through", |session| session["last_sentence"] == last[5..]);
    assert!(session["state"] != "failed", "{session}");
    assert_said_once(farm, name, &last);
    assert_eq!(farm.said(name, "transcript", "person").concat().matches(&correction).count(), 1);
}

const FIRST: &str = "run: touch first; until test -e go; do sleep 0.1; done";

fn assert_task(command: &[&str]) {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let name = launch(&farm, &["--isolation=process", "--check", "true"], &[command, &[FIRST]].concat());
    assert_is_corrected_and_interrupted(&farm, &name, "medlar");
    assert_eq!(succeeds(&farm, &name)["checks"]["state"], "passed");
}

fn assert_chat(command: &[&str]) {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let name = launch(&farm, &["--isolation=process", "--chat"], command);
    farm.await_session(&name, "idle", |session| session["state"] == "idle");
    farm.say(&name, FIRST);
    assert_is_corrected_and_interrupted(&farm, &name, "quince");
    farm.say(&name, "run: echo $$ >pid; touch third; exec sleep 1000");
    await_file(&farm, &name, "third");
    farm.cli(&["run", "-c", &name, "--interrupt"]).ok();
    farm.await_session(&name, "idle", |session| session["state"] == "idle");
    farm.beside(&name, "while kill -0 $(cat pid) 2>/dev/null; do sleep 0.1; done");
}

#[test]
fn a_task_of_claude_code_is_corrected_and_interrupted() {
    assert_task(&[&CLAUDE[..], &["-p"]].concat());
}

#[test]
fn a_task_of_codex_is_corrected_and_interrupted() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    // The stub obeys only the user's role.
    let script = format!("{FIRST} ;; run: touch second; sleep 1000");
    let name =
        launch(&farm, &["--isolation=process", "--check", "true"], &[&CODEX_EXEC[..], &[&script]].concat());
    assert_is_corrected_and_interrupted(&farm, &name, "sorb");
    let first =
        farm.stub.requests().into_iter().filter(|request| request.body.contains("touch first")).nth(1);
    assert_eq!(first.unwrap().body.matches("# sorb").count(), 1);
    succeeds(&farm, &name);
}

#[test]
fn a_chat_with_claude_code_is_corrected_and_interrupted() {
    assert_chat(&CLAUDE);
}

#[test]
fn a_chat_with_codex_is_corrected_and_interrupted() {
    assert_chat(&CODEX);
}

#[test]
fn a_chat_with_opencode_is_corrected_and_interrupted() {
    assert_chat(&["opencode", "acp"]);
}

#[test]
fn claude_code_goes_on_with_a_correction_after_a_failed_turn_and_the_task_still_fails() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let name = task(&farm, &["--isolation=process"], "run: echo began-$((1 + 1)) ;; wait: 20 ;; status: 402");
    farm.request_with("began-2");
    farm.say(&name, "say: Corrected.");
    let exit = farm.cli(&["wait", &name, "--propagate-exit"]);
    let session = farm.await_session(&name, "closed", |session| session["closed"] == true);
    assert!(exit.code != Some(0) && session["result"]["outcome"] == "failed", "{exit}\n{session}");
    assert!(session["result"].to_string().contains("402") && session["waiting_messages"] == 0, "{session}");
    assert_said_once(&farm, &name, "say: Corrected.");
}

#[test]
fn a_chat_is_idle_once_claude_code_has_answered_a_correction_after_a_failed_turn() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let name = launch(&farm, &["--isolation=process", "--chat"], &CLAUDE);
    farm.say(&name, "run: echo began-$((1 + 1)) ;; wait: 20 ;; status: 402");
    farm.request_with("began-2");
    farm.say(&name, "say: Corrected.");
    assert!(await_log(&farm, &name, "The turn before this one failed").contains("402"));
    farm.await_session(&name, "idle", |session| {
        session["state"] == "idle" && session["last_sentence"] == "Corrected."
    });
}

#[test]
fn ctrl_c_ends_the_call_of_a_task_which_goes_on() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    let name = task(&farm, &["--isolation=process"], "run: touch first; sleep 1000 ;; run: touch never");
    await_file(&farm, &name, "first");
    assert_eq!(farm.cli(&["send", &name, "text", "--key", "ctrl-c"]).code, Some(2));
    assert!(farm.cli(&["send", &name, "--key", "ctrl-c"]).ok().stderr.contains("ends its running tool call"));
    succeeds(&farm, &name);
    assert_said_once(&farm, &name, "A person has interrupted you");
    farm.beside(&name, "test ! -e never");
    let late = farm.cli(&["run", "-c", &name, "--interrupt"]);
    assert!(late.code == Some(5) && late.stderr.contains("no turn that can be interrupted"), "{late}");
    farm.cli(&["run", "-c", &name, "--interrupt", "say: Again."]).ok();
}

#[test]
fn s11_a_correction_that_waits_in_the_program_outlives_a_move_and_a_dead_host() {
    let mut farm = SessionFarm::start(Plan::default().lease(LEASE).configured("sessions: {hold: 20s}\n"), 2);
    farm.repository();
    for (dies, words) in [(false, "say: After the move."), (true, "say: After the death.")] {
        let name = task(&farm, &["--isolation=process"], "run: touch first; sleep 1000");
        await_file(&farm, &name, "first");
        farm.say(&name, words);
        await_held(&farm, &name);
        let host = farm.host_of(&name);
        if dies {
            farm.destroy(host);
        } else {
            farm.cli(&["move", &name, "--now", "--to", &format!("host-{}", 1 - host)]).ok();
        }
        farm.await_session(&name, "through", |session| {
            session["closed"] == true && session["last_sentence"] == words[5..]
        });
        assert_said_once(&farm, &name, words);
        assert!(dies || !farm.request_with(words).contains("might have reached you before"));
    }
}

#[test]
fn a_message_stops_the_checks_and_the_evidence_and_costs_no_round() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let check = "test ! -e slow || sleep 1000";
    for (isolation, running) in [("process", "checking: "), ("sandbox", "evidence: testing")] {
        let name = task(&farm, &["--isolation", isolation, "--check", check], "run: touch slow");
        await_log(&farm, &name, running);
        farm.say(&name, "run: mv slow fast");
        let session = succeeds(&farm, &name);
        assert!(session["checks"]["state"] == "passed" && session["checks"]["round"] == 0, "{session}");
        let log = await_log(&farm, &name, "the checks are stopped");
        assert!(!log.contains("did not end") && !log.contains("could not be tested"), "{log}");
    }
}

#[test]
fn a_message_during_the_checks_leaves_the_earlier_answer_in_the_report() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let flags = ["--isolation=process", "--check", "rm ~/fast || sleep 1000"];
    for (first, second, outcome, report) in [
        (
            "run: touch a ;; say: It works.",
            "Renamed.",
            "succeeded",
            "It works.|After a later message:|Renamed.",
        ),
        ("say: Which one?", "Fine.", "succeeded", "Fine.|Before the last message:|Which one?"),
        ("say: It is so.", "Why?", "needs_answer", "Why?|Before the last message:|It is so."),
    ] {
        let name = task(&farm, &flags, first);
        await_log(&farm, &name, "checking: ");
        let ran =
            farm.cli(&["run", "-c", &name, "-o", "json", &format!("run: touch ~/fast ;; say: {second}")]);
        let json: Value = serde_json::from_str(&ran.stdout).unwrap();
        let later = json["later_replies"][0].as_str().unwrap_or_default().replace("\n\n", "|");
        assert_eq!(format!("{}|{later}", text(&json, "answer")), report, "{ran}");
        assert_eq!(farm.session(&name)["result"]["outcome"], outcome, "{ran}");
    }
}
