//! Tests of answers to an agent's questions that come late, twice or in the wrong form, and of questions that contain terminal
//! escape sequences. The prefix `s7_` marks tests of rule S7 in docs/internals/protocol.md: the first answer wins.

use rustix::process::Signal;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{ALL_EVENTS, answer, events_of};
use crate::roles::person;

#[test]
fn s7_a_second_answer_is_refused_and_an_earlier_answer_at_the_terminal_wins() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let name = farm.asking_script();
    let watcher = farm.terminal(&["inbox", "--watch"], 40, 160);
    watcher.shows("no open questions");
    let id = farm.ask(&name, "one");
    watcher.shows("| echo one >>went-on");
    answer(&farm, &id, &["always"]).refused(2, &["allow, deny"]);
    answer(&farm, &id, &["allow", "--text", "but gently"]).refused(2, &["would not get the text"]);
    answer(&farm, &id, &["--text", &"x".repeat(5000)]).refused(2, &["4096"]);
    answer(&farm, "zzzz", &["allow"]).refused(3, &["no question"]);
    let once = ["allow", "--request-id", &uuid::Uuid::now_v7().to_string()];
    answer(&farm, &id[..5], &once).ok();
    answer(&farm, &id, &once).ok();
    answer(&farm, &id, &["deny"]).refused(5, &["was answered by user/", "allow"]);
    farm.went_on_once(&name, &id, "one");
    watcher.shows("(cli): allow");
    assert_eq!(events_of(&farm, &id), ALL_EVENTS);

    // While the host's agent is frozen, the inbox's answer cannot reach the program, so a line typed at the terminal gets there
    // first.
    let (id, agent) = (farm.ask(&name, "two"), farm.agent_pid(0));
    let driver =
        farm.processes().into_iter().find(|it| it.arguments.get(1).is_some_and(|word| word == "session"));
    let driver = driver.unwrap().pid;
    signal(driver, Signal::STOP);
    farm.say(&name, "no");
    signal(agent, Signal::STOP);
    assert!(answer(&farm, &id, &["allow"]).ok().stdout.contains("has not confirmed"));
    signal(driver, Signal::CONT);
    let questions = farm
        .disk(0)
        .join(format!("host-0/sessions/{}/agent/run/questions", text(&farm.session(&name), "id")));
    eventually_true("the program's receipt", TIMEOUT, || {
        questions
            .read_dir()
            .unwrap()
            .flatten()
            .any(|file| file.path().extension().is_some_and(|it| it == "receipt"))
    });
    signal(agent, Signal::CONT);
    let question = farm.await_receipt(&id);
    assert_eq!([&question["answered_through"], &question["choice"]], ["terminal", "deny"]);
    farm.await_turn(&name, 2);
    assert_eq!(farm.beside(&name, "cat went-on"), "one\n");
}

#[test]
fn s7_a_question_closes_when_its_session_moves_or_ends() {
    let farm = SessionFarm::start(Plan::default(), 2);
    let name = farm.asking_script();
    let (before, to) = (farm.ask(&name, "one"), format!("host-{}", 1 - farm.host_of(&name)));
    farm.cli(&["move", &name, "--to", &to, "--now"]).ok();
    // On its new host the session gets the message "Continue", and the scripted agent asks whether it may run that as a command.
    let after = farm.await_question(&name, "Continue");
    assert!(answer(&farm, &before, &["allow"]).ok().stderr.contains("as text, which grants no permission"));
    assert_eq!(farm.question(&after)["state"], "open");
    farm.rest(&name);
    answer(&farm, &after, &["allow"]).refused(5, &["is closed"]);
    assert_eq!(events_of(&farm, &after), ["question.opened", "question.closed"]);
    assert!(farm.cli(&["inbox", "-o", "json"]).ok().items("QuestionList").is_empty());
    assert_eq!(farm.beside(&name, "ls"), "");
}

#[test]
fn a_question_is_shown_whole_as_text_and_only_to_developers_of_its_project() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.secret("TOKEN", "made-up-token");
    let name = farm.asking_script();
    let long = "long ".repeat(2000);
    let message = format!(
        "quince made-up-token \x1b]0;title\x07\x1b[2J\r\u{9b}1m\u{202e}\u{200b}\u{e0041}\n0123456789  forged {long}end"
    );
    farm.rest(&name);
    farm.cli(&["resume", &name, "-m", &message]).ok();
    let id = farm.await_question(&name, "quince");
    let [listed, whole] = [&["inbox"][..], &["inbox", "show", &id]].map(|line| farm.cli(line).ok().stdout);
    for shown in [&listed, &whole] {
        assert!(
            shown.contains(r"quince [secret] \x1b]0;title\x07\x1b[2J\x0d\x9b1m\u{202e}\u{200b}\u{e0041}"),
            "{shown}"
        );
        assert!(
            shown.contains("\n  | 0123456789  forged")
                && !shown.contains(|c: char| c.is_control() && c != '\n')
        );
    }
    assert!(listed.contains("there is more") && !listed.contains("long end") && whole.contains("long end"));

    farm.project("other");
    for (who, role) in [("viewer", "--as viewer"), ("stranger", "--as developer --project other")] {
        let context = person(&farm, who, role);
        let run_as = |line: &[&str]| run(&mut farm.cli_command_as(&context, line));
        run_as(&["inbox", "show", &id]).refused(4, &["developer"]);
        run_as(&["inbox", "answer", &id, "allow"]).refused(4, &["developer"]);
        assert!(!run_as(&["inbox", "--all"]).stdout.contains("quince"));
    }
    answer(&farm, &id, &["--text", "medlar"]).ok();
    let public =
        [&["events", "--no-follow"][..], &["audit", "list", "-o", "json"]].map(|it| farm.cli(it).ok().stdout);
    assert!(public.iter().all(|it| it.contains(&id) && !it.contains("medlar")));
    assert!(!public[0].contains("quince"));
}
