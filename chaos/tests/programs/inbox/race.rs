//! Tests that of ten simultaneous answers to one question of an agent exactly one takes effect, even while the Raft leader is
//! killed (rule S7 in docs/internals/protocol.md). The answers come from the command line, the REST API, Telegram and the session's terminal.

use std::sync::Barrier;

use rustix::process::Signal;
use serde_json::json;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::receivers::Telegram;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{ALL_EVENTS, events_of};

/// The interface and the choice of an answer, if the cluster accepted it.
type Accepted = Option<(&'static str, &'static str)>;

fn by_command_line(farm: &SessionFarm, id: &str, choice: &'static str) -> Accepted {
    let request_id = uuid::Uuid::now_v7().to_string();
    eventually("the outcome of a command", TIMEOUT, || {
        let ran = farm.cli(&["inbox", "answer", id, choice, "--request-id", &request_id]);
        match ran.code {
            Some(0) => Ok(Some(("cli", choice))),
            Some(5) => Ok(None),
            _ => Err(ran),
        }
    })
}

fn by_rest(rest: &Rest, id: &str, choice: &'static str) -> Accepted {
    let request_id = uuid::Uuid::now_v7().to_string();
    let body = json!({"request_id": request_id, "question": id, "choice": choice, "through": "web"});
    eventually("the outcome of a request", TIMEOUT, || {
        let request = rest.request("POST".parse().unwrap(), "/api/v1/rpc/AnswerQuestion").json(&body);
        match request.send().map(|response| response.status().as_u16()) {
            Ok(200) => Ok(Some(("web", choice))),
            Ok(409) => Ok(None),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Makes the session ask to run a command that writes `word`, and sends ten answers at once. One of them is typed at the terminal
/// if `uses_terminal`. `meanwhile` starts at the same moment.
fn race(
    farm: &SessionFarm,
    bot: &Telegram,
    (name, word): (&str, &str),
    uses_terminal: bool,
    meanwhile: impl FnOnce(),
) {
    farm.say(name, &format!("run: echo {word} >>went-on ;; say: Went on after {word}."));
    let id = &farm.await_question(name, word);
    let (message, start) = (&bot.question(word), &Barrier::new(11));
    let mut rest = Rest::certified(farm, &farm.admin_context(), false);
    rest.base = format!("https://{}", farm.nodes[farm.follower()].endpoint());
    let accepted: Vec<_> = std::thread::scope(|scope| {
        let rest = &rest;
        let answer = move |n: usize| {
            let choice = ["allow", "deny"][n % 2];
            start.wait();
            match n {
                0 if uses_terminal => {
                    farm.say(name, "yes");
                    None
                }
                0..4 => by_command_line(farm, id, choice),
                4..8 => by_rest(rest, id, choice),
                _ => bot
                    .outcome(&bot.press(message, choice))
                    .starts_with("Answered")
                    .then_some(("message", choice)),
            }
        };
        let racers: Vec<_> = (0..10).map(|n| scope.spawn(move || answer(n))).collect();
        start.wait();
        meanwhile();
        racers.into_iter().filter_map(|racer| racer.join().unwrap()).collect()
    });
    let question = farm.await_receipt(id);
    let (interface, choice) = (text(&question, "answered_through"), text(&question, "choice"));
    if interface == "terminal" {
        assert!(uses_terminal && choice == "allow" && accepted.len() <= 1, "{accepted:?} {question}");
    } else {
        assert_eq!(accepted, [(interface.as_str(), choice.as_str())], "{question}");
    }
    assert_eq!(events_of(farm, id), ALL_EVENTS);
    let continuations = || {
        farm.said(name, "transcript", "agent")
            .iter()
            .filter(|said| said.ends_with(&format!("after {word}.")))
            .count()
    };
    farm.await_session(name, "idle after its turn", |session| {
        session["state"] == "idle" && continuations() > 0
    });
    let runs = farm.beside(name, "touch went-on; cat went-on").lines().filter(|line| *line == word).count();
    assert_eq!((continuations(), runs), (1, usize::from(choice == "allow")), "{question}");
}

#[test]
fn s7_one_of_ten_simultaneous_answers_wins_while_the_leader_dies() {
    let (mut farm, bot) = (SessionFarm::real_when_long(Plan::default().nodes(3), 1), Telegram::start());
    farm.cli_with_input(&bot.add_arguments(), Telegram::TOKEN).ok();
    let name = farm.asking_claude();
    for (word, uses_terminal) in [("quince", false), ("medlar", true)] {
        let leader = farm.leader();
        let pid = farm.node_pids()[leader];
        race(&farm, &bot, (&name, word), uses_terminal, || signal(pid, Signal::KILL));
        farm.kill_node_at(leader);
        farm.start_node_at(leader);
    }
}
