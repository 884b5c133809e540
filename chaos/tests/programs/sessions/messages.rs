//! Messages for chats and tasks are stored before they are acknowledged, and reach the model once (rule S11 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::inbox::ASKING_CLAUDE;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};
use stratavore_settings::timer::Timer;

use super::LEASE;

/// A turn that lasts until the file `go` exists.
const HELD: &str = "run: touch held; until test -e go; do sleep 0.1; done";

fn farm() -> SessionFarm {
    let plan = Plan::default().lease(LEASE).configured("sessions: {hold: 20s}\n");
    let farm = SessionFarm::start(plan.timer(Timer::Drain, std::time::Duration::from_secs(2)), 2);
    farm.repository();
    farm
}

fn other_host(farm: &SessionFarm, name: &str) -> String {
    format!("host-{}", 1 - farm.host_of(name))
}

/// The person's stored messages that begin with `word`, once the last of them is `last`.
fn heard(farm: &SessionFarm, name: &str, last: &str) -> Vec<String> {
    eventually("the last message", TIMEOUT, || {
        let said = farm.said(name, "transcript", "person");
        let words: Vec<_> = said
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| line.starts_with("word"))
            .map(String::from)
            .collect();
        if words.iter().any(|word| word == last) { Ok(words) } else { Err(format!("{said:?}")) }
    })
}

#[test]
fn s11_waiting_messages_are_listed_withdrawn_and_outlive_a_drain_and_a_dead_host() {
    let mut farm = farm();
    let name = farm.chat(&[]);
    // The second line waits from the beginning of the turn, so no later one is given to that turn.
    farm.say(&name, &format!("{HELD}\nword 1"));
    farm.request_with("touch held");
    let long = format!("word {}", "x".repeat(100_000));
    farm.say(&name, "word never");
    assert!(farm.cli(&["send", &name, &long[..50_000]]).ok().stderr.contains("line end"));
    farm.say(&name, &long[50_000..]);
    for _ in 0..2 {
        farm.cli(&["send", &name, "word 3\n", "--request-id", "0190c2f0-0000-7000-8000-000000000001"]).ok();
    }
    let list = |more: &[&str]| {
        farm.cli(&[&["sessions", "messages", &name, "-o", "json"], more].concat()).ok().items("MessageList")
    };
    let never = list(&[]).into_iter().find(|message| message["text"] == "word never").unwrap();
    let left = list(&["--withdraw", &text(&never, "id")[..6]]);
    assert_eq!(left.iter().filter(|message| message["state"] == "waiting").count(), 3, "{left:?}");
    assert_eq!(farm.cli(&["sessions", "messages", &name, "--withdraw", &text(&never, "id")]).code, Some(3));

    let first = farm.host_of(&name);
    farm.cli(&["hosts", "drain", &format!("host-{first}")]).ok();
    farm.cli(&["send", &name, "word 4\n"]).ok();
    assert_eq!(heard(&farm, &name, "word 4"), ["word 1", &long, "word 3", "word 4"]);

    farm.cli(&["hosts", "uncordon", &format!("host-{first}")]).ok();
    farm.destroy(1 - first);
    farm.cli(&["send", &name, "word 5\n"]).ok();
    assert_eq!(heard(&farm, &name, "word 5")[2..], ["word 3", "word 4", "word 5"]);
    farm.await_session(&name, "without waiting messages", |session| session["waiting_messages"] == 0);
}

#[test]
fn a_move_waits_for_the_turn_and_takes_the_waiting_messages_along() {
    let farm = farm();
    let name = farm.chat(&[]);
    let target = other_host(&farm, &name);
    let step = |number| format!("run: sleep 3; echo {number} >>steps\n");
    farm.say(&name, &String::from_iter((1..=200).map(step)));
    // A move that is given up lets the session go on.
    assert_ne!(farm.cli(&["move", &name, "--to", &target, "--timeout", "1s"]).code, Some(0));
    farm.request_with("echo 2 ");
    farm.cli(&["move", &name, "--to", &target, "--timeout", "1m"]).ok();
    let turns = farm.session(&name)["turns"].as_u64().unwrap();
    farm.await_session(&name, "a turn further", |session| session["turns"].as_u64() > Some(turns));
    let steps = farm.beside(&name, "cat steps");
    assert!(steps.lines().zip(1..).all(|(line, number)| line == format!("{number}")), "{steps}");
    let said = farm.said(&name, "transcript", "person");
    assert!(said.iter().all(|text| !text.contains("Continue.")), "a turn was interrupted: {said:?}");
}

#[test]
fn the_checkpoint_of_a_turn_has_nothing_of_the_next_one_however_fast_the_model_is() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    let name = farm.chat(&[]);
    farm.say(&name, &String::from_iter((1..=8).map(|turn| format!("run: echo {turn} >turn\n"))));
    farm.await_turn(&name, 8);
    for turn in (1..8).map(|turn| turn.to_string()) {
        farm.cli(&["rewind", &name, "--to", &turn]).ok();
        assert_eq!(farm.beside(&name, "cat turn").trim(), turn);
    }
}

#[test]
fn a_line_that_is_typed_during_a_turn_comes_along_in_a_move() {
    let farm = farm();
    let name = farm.chat(&[]);
    farm.say(&name, HELD);
    farm.request_with("touch held");
    // Backspace makes these keystrokes, which go to the terminal.
    farm.say(&name, "word typos\x7f");
    farm.beside(&name, "until grep -q typo ../agent/run/mail-typed.jsonl; do sleep 0.1; done");
    farm.cli(&["move", &name, "--now", "--to", &other_host(&farm, &name)]).ok();
    assert_eq!(heard(&farm, &name, "word typo"), ["word typo"]);
}

#[test]
fn the_message_of_a_resume_outlives_a_drain_during_the_setup_and_an_interrupted_setup_runs_again() {
    let farm = farm();
    farm.laptop("echo 'workspace: {setup: \"echo began >>$HOME/setups; while test -e $HOME/slow; do sleep 0.1; done\"}' >.stratavore.yaml");
    let name = text(
        &farm.launch(
            "web",
            &["--from", ".", "--isolation=process"],
            &[&CLAUDE[..], &["-p", "word 1"]].concat(),
        ),
        "name",
    );
    farm.await_session(&name, "closed", |session| session["closed"] == true);
    let (target, slow_home) = (other_host(&farm, &name), farm.disk(1 - farm.host_of(&name)).join("home"));
    std::fs::write(slow_home.join("slow"), "").unwrap();
    let await_setups = |count| {
        eventually_true("the setup", TIMEOUT, || {
            std::fs::read_to_string(slow_home.join("setups")).is_ok_and(|text| text.lines().count() == count)
        });
    };
    farm.cli(&["resume", &name, "--host", &target, "-m", "word 2"]).ok();
    await_setups(1);
    farm.rest(&name);
    assert_eq!(farm.session(&name)["waiting_messages"], 1);
    farm.cli(&["resume", &name, "-m", "word 3"]).ok();
    await_setups(2);
    farm.cli(&["hosts", "drain", &target]).ok();
    assert_eq!(heard(&farm, &name, "word 3"), ["word 1", "word 2", "word 3"]);
}

#[test]
fn a_move_is_not_taken_for_a_refusal_and_a_late_answer_arrives_as_text_that_allows_nothing() {
    let farm = farm();
    let name = text(&farm.launch("web", &["--from", ".", "--chat"], &ASKING_CLAUDE), "name");
    farm.say(&name, "run: touch allowed");
    let question = farm.await_question(&name, "touch allowed");
    farm.await_session(&name, "waiting", |session| session["state"] == "waiting");
    farm.cli(&["move", &name, "--now", "--to", &other_host(&farm, &name)]).ok();
    farm.request_with("nobody refused it");
    let answered = farm.cli(&["inbox", "answer", &question, "allow"]).ok();
    assert!(answered.stderr.contains("as text"), "{answered}");
    assert!(farm.request_with("This text is not a permission").contains("It was: allow"));
    farm.beside(&name, "test ! -e allowed");
    assert!(farm.cli(&["inbox", "show", &question]).ok().stdout.contains("allow"));
}

#[test]
fn a_task_takes_messages_while_it_is_queued_and_while_it_works_and_none_after_its_end() {
    let farm = farm();
    let cordon = |verb| ["host-0", "host-1"].map(|host| farm.cli(&["hosts", verb, host]).ok());
    cordon("cordon");
    let name = text(
        &farm.launch("web", &["--from", ".", "--isolation=process"], &[&CLAUDE[..], &["-p"]].concat()),
        "name",
    );
    farm.say(&name, HELD);
    cordon("uncordon");
    farm.request_with("touch held");
    farm.say(&name, "word 1\nword 2");
    farm.beside(
        &name,
        "until grep -q 'held\":.\"[0-9a-f]*\",' ../agent/run/mail-asking.json; do sleep 0.1; done; touch go",
    );
    let ended = farm.await_session(&name, "closed", |session| session["closed"] == true);
    assert_eq!((&ended["turns"], &ended["waiting_messages"]), (&1.into(), &0.into()));
    assert_eq!(heard(&farm, &name, "word 2"), ["word 1", "word 2"]);
    assert_eq!(farm.cli(&["send", &name, "word 3\n"]).code, Some(5));
}
