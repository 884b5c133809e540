//! Tests that the questions, plans and start dialogs of the real Codex reach the inbox. Its permissions are tested in `others.rs`.
//!
//! A stub stands in for the model. It follows the steps in the message, such as `ask: QUESTION`, which has the options Yes and No.

use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_stub::Fault;

use super::answer;

const SESSION: &str = "web-1";

/// Starts a cluster with one session, named [`SESSION`], that runs Codex with these arguments.
fn farm_with_codex(flags: &[&str], arguments: &[&str]) -> SessionFarm {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    // Not every machine that runs tests lets Codex make its sandbox.
    let command = [&["codex", "--sandbox=danger-full-access"], arguments].concat();
    farm.running("web", &[&["--workspace", "scratch"], flags].concat(), &command);
    farm
}

fn await_screen(farm: &SessionFarm, words: &str) {
    eventually_true(words, TIMEOUT, || farm.cli(&["screen", SESSION]).stdout.contains(words));
}

/// Pastes the text, because Codex takes an Enter that follows quickly typed keys for a line break.
fn submit_in_terminal(farm: &SessionFarm, text: &str) {
    farm.cli(&["send", SESSION, &format!("\x1b[200~{text}\x1b[201~")]).ok();
    await_screen(farm, text);
    farm.cli(&["send", SESSION, "--key", "enter"]).ok();
}

#[test]
fn a_question_that_codex_waits_for_is_answered_in_attach_and_with_text() {
    // Codex offers the tool that waits for an answer to a model that it does not know. Outside plan mode, it also needs
    // this feature enabled.
    let arguments =
        ["-m", "stub", "--enable", "default_mode_request_user_input", "ask: Blue? ;; ask: Which fruit?"];
    let farm = farm_with_codex(&[], &arguments);
    let colour = farm.await_question(SESSION, "Blue?");
    assert_eq!(farm.question(&colour)["choices"], json!(["Yes", "No"]));
    farm.await_session(SESSION, "waiting", |session| session["state"] == "waiting");
    let terminal = farm.terminal(&["attach", SESSION], 30, 100);
    terminal.shows("1 Yes, 2 No");
    terminal.type_bytes(b"\x1d2");
    farm.request_with(r#"\"Blue?\" = \"No\""#);
    assert_eq!(farm.await_receipt(&colour)["choice"], "No");

    answer(&farm, &farm.await_question(SESSION, "Which fruit?"), &["--text", "a medlar"]).ok();
    farm.request_with("a medlar");
    farm.await_turn(SESSION, 1);
}

#[test]
fn a_question_that_codex_does_not_wait_for_is_answered_by_a_message_in_a_terminal_and_a_chat() {
    for flags in [&[][..], &["--chat"]] {
        let farm = farm_with_codex(flags, &["ask: Blue? ;; ask: Round?"]);
        let [colour, shape] = ["Blue?", "Round?"].map(|words| farm.await_question(SESSION, words));
        farm.await_turn(SESSION, 1);
        answer(&farm, &colour, &["No"]).ok();
        assert_eq!(farm.await_receipt(&colour)["state"], "answered");
        farm.request_with(r#"Answer to your question \"Blue?\": No"#);
        farm.await_turn(SESSION, 2);
        assert_eq!(farm.question(&shape)["state"], "open");

        if flags.is_empty() {
            submit_in_terminal(&farm, "make it square");
        } else {
            farm.say(SESSION, "make it square");
        }
        assert_eq!(farm.await_receipt(&shape)["answered_through"], "terminal");
    }
}

#[test]
fn a_plan_of_codex_is_listed_in_full_until_the_terminal_accepts_it() {
    let farm = farm_with_codex(&[], &["hello"]);
    farm.await_turn(SESSION, 1);
    farm.stub
        .set_fault(Some(Fault::Replace("THE-PLAN", r"<proposed_plan>\nPaint it red.\n</proposed_plan>")));
    farm.cli(&["send", SESSION, "\x1b[Z"]).ok();
    await_screen(&farm, "Plan mode");
    submit_in_terminal(&farm, "say: THE-PLAN");
    let id = farm.await_question(SESSION, "Implement this plan?\nPaint it red.");
    answer(&farm, &id, &["--text", "yes"]).refused(2, &["stratavore attach web-1"]);
    await_screen(&farm, "Implement this plan?");
    farm.cli(&["send", SESSION, "--key", "enter"]).ok();
    assert_eq!(farm.await_receipt(&id)["answered_through"], "terminal");
}

#[test]
fn a_dialog_at_the_start_of_codex_is_listed_until_the_terminal_answers_it() {
    let untrusted_hook = r#"hooks.SessionStart=[{hooks=[{type="command",command="true"}]}]"#;
    let farm = farm_with_codex(&[], &["-c", untrusted_hook, "hello"]);
    let id = farm.await_question(SESSION, "review of hooks");
    await_screen(&farm, "Review hooks");
    farm.cli(&["send", SESSION, "--key", "esc"]).ok();
    assert_eq!(farm.await_receipt(&id)["answered_through"], "terminal");
    farm.request_with("hello");
}
