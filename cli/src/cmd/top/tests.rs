//! Tests of the `top` dashboard's state and drawing, without a cluster. They cover races between keys and updates that a real cluster
//! does not produce on demand.
//!
//! Keys that the tests type: `a` opens a question, a digit picks a choice, `K` and then `y` kills, `n` opens the launch form, `j` moves
//! down and `G` goes to the end. Text between `\x1b[200~` and `\x1b[201~` is pasted, and `\x1b[A` is the up arrow.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use stratavore_proto::v1::{
    GetQuestionResponse, Project, Question, Runner, RunnerState, StartTaskRequest, WatchRunnersResponse,
};

use super::draw::draw;
use super::keys::{Decoder, Key};
use super::message::{Effect, LaunchFailure, LaunchRequest, Message};
use super::state::State;

fn set_runners(state: &mut State, names: &[&str]) {
    let runner = |name: &&str| Runner {
        id: format!("id-{name}"),
        name: (*name).into(),
        state: RunnerState::Running.into(),
        ..Default::default()
    };
    state.update(Message::RunnerStreamOpened);
    let runners = names.iter().map(runner).collect();
    state.update(Message::Runners(WatchRunnersResponse {
        runners,
        snapshot_end: true,
        ..Default::default()
    }));
}

/// Sets the open questions, oldest first. Each is given as its id and the name of its runner.
fn set_questions(state: &mut State, open: &[(&str, &str)]) {
    let question = |(at, (id, name)): (i64, &(&str, &str))| Question {
        id: (*id).into(),
        runner: format!("id-{name}"),
        session_name: (*name).into(),
        state: "open".into(),
        text: "echo \x1b]0;; rm x\x07 \u{202e}漢字".into(),
        choices: vec!["allow".into(), "deny".into()],
        takes_text: true,
        asked_at_unix_ms: at,
        ..Default::default()
    };
    state.update(Message::Questions((1..).zip(open).map(question).collect()));
}

/// Draws the dashboard and returns its text. Some tests call this only for its effect: a question takes no answer until it is drawn.
fn screen(state: &mut State, width: u16, height: u16) -> String {
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
    draw(state, &mut buffer);
    buffer.content.iter().map(|cell| cell.symbol()).collect()
}

/// Draws the dashboard at 80 by 24 and returns its rows as lines, for a snapshot.
fn screen_lines(state: &mut State) -> String {
    let mut buffer = Buffer::empty(Rect::new(0, 0, 80, 24));
    draw(state, &mut buffer);
    let rows = buffer
        .content
        .chunks(80)
        .map(|row| row.iter().map(ratatui::buffer::Cell::symbol).collect::<String>());
    rows.map(|row| row.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

fn type_keys(state: &mut State, keys: &str) -> Vec<Effect> {
    Decoder::default().push(keys.as_bytes()).iter().filter_map(|key| state.handle_key(key)).collect()
}

/// A dashboard with the runners a and b. Runner b is selected, and has the open question q1.
fn state_with_question() -> State {
    let mut state = State::default();
    set_runners(&mut state, &["a", "b"]);
    set_questions(&mut state, &[("q1", "b")]);
    assert!(screen(&mut state, 80, 24).contains("> b "));
    state
}

/// Opens the selected runner's question, and lets enough time pass for it to accept an answer.
fn open_and_read(state: &mut State, id: &str) {
    assert_eq!(type_keys(state, "a"), [Effect::FetchQuestion(id.into())]);
    state.update(Message::Question { id: id.into(), response: Err("no host".into()) });
    screen(state, 80, 24);
    state.now_ms += 1000;
}

#[test]
fn an_answer_goes_to_the_question_on_the_screen_however_the_list_moves() {
    let mut state = state_with_question();
    set_questions(&mut state, &[("q0", "a"), ("q1", "b")]);
    screen(&mut state, 80, 24);
    open_and_read(&mut state, "q1");
    set_questions(&mut state, &[("q1", "b"), ("q2", "a")]);
    assert!(screen(&mut state, 80, 24).contains(r"echo \u{1b}]0;; rm x\u{7} \u{202e}漢"));
    let answer = Effect::Answer { id: "q1".into(), choice: "deny".into(), text: String::new() };
    assert_eq!(type_keys(&mut state, "\r2\r\r1\r"), [answer]);
}

#[test]
fn an_answer_to_a_closed_question_is_not_sent_to_the_next_one() {
    let mut state = state_with_question();
    open_and_read(&mut state, "q1");
    type_keys(&mut state, "1");
    set_questions(&mut state, &[("q2", "b")]);
    insta::assert_snapshot!("closed_question", screen_lines(&mut state));
    assert_eq!(type_keys(&mut state, "\r1\r"), []);
}

#[test]
fn keys_typed_ahead_and_pastes_do_nothing() {
    let mut state = state_with_question();
    assert_eq!(type_keys(&mut state, "\x1b[200~Ky\x1b[201~a1\r"), [Effect::FetchQuestion("q1".into())]);
    state.update(Message::Question { id: "q1".into(), response: Err(String::new()) });
    state.now_ms += 1000;
    assert_eq!(type_keys(&mut state, "1\r"), [], "the question has not been drawn");
    screen(&mut state, 80, 24);
    assert_eq!(type_keys(&mut state, "1\r"), [], "the question has only just been drawn");
}

#[test]
fn no_other_row_inherits_the_selection_of_one_that_is_gone() {
    let mut state = state_with_question();
    set_runners(&mut state, &["a"]);
    screen(&mut state, 80, 24);
    assert_eq!(type_keys(&mut state, "Ky"), []);
    assert_eq!(type_keys(&mut state, "jKy"), [Effect::Kill { runner: "id-a".into(), name: "a".into() }]);
}

#[test]
fn p_pauses_the_selected_runner() {
    let mut state = state_with_question();
    set_runners(&mut state, &["a"]);
    screen(&mut state, 80, 24);
    assert_eq!(type_keys(&mut state, "jp"), [Effect::SetPaused { runner: "id-a".into(), paused: true }]);
}

#[test]
fn a_question_longer_than_the_screen_says_that_there_is_more() {
    let mut state = state_with_question();
    type_keys(&mut state, "a");
    let full_text = format!("ls{}rm x", "\n".repeat(100));
    let response = GetQuestionResponse { full_text, ..Default::default() };
    state.update(Message::Question { id: "q1".into(), response: Ok(Box::new(response)) });
    insta::assert_snapshot!("long_question", screen_lines(&mut state));
    type_keys(&mut state, "G");
    insta::assert_snapshot!("long_question_end", screen_lines(&mut state));
}

#[test]
fn data_is_marked_stale_when_no_updates_arrive() {
    let mut state = state_with_question();
    state.now_ms += 30_000;
    insta::assert_snapshot!("stale", screen_lines(&mut state));
}

#[test]
fn every_view_is_drawn_at_every_size_and_a_tiny_one_takes_no_answer() {
    for keys in ["", "2", "3", "5", "6", "7", "?", "K", "l", "/zz", "a", "n", "n\t\t"] {
        let mut state = state_with_question();
        type_keys(&mut state, keys);
        state.update(Message::Bill(Ok(Vec::new())));
        state.update(Message::ConnectionLost("a long reason ".repeat(20)));
        state.update(Message::Notice(Err("a long problem ".repeat(20))));
        for width in [0, 1, 2, 29, 30, 31, 80] {
            for height in [0, 1, 7, 8, 9, 24] {
                let shown = screen(&mut state, width, height);
                assert!(
                    width == 0 || height == 0 || shown.starts_with('1'),
                    "no count of waiting sessions: {shown}"
                );
            }
        }
    }
    let mut state = state_with_question();
    open_and_read(&mut state, "q1");
    screen(&mut state, 1, 24);
    assert_eq!(type_keys(&mut state, "1\rq"), [Effect::Quit]);
}

/// Opens the launch form for a project that runs Claude Code.
fn open_form(state: &mut State) {
    assert_eq!(type_keys(state, "n"), [Effect::FetchProjects]);
    let project = Project { name: "web".into(), command: vec!["claude".into()], ..Default::default() };
    state.update(Message::Projects(Ok(vec![project])));
    screen(state, 80, 24);
}

#[test]
fn the_form_launches_only_from_a_start_button_that_was_drawn_and_only_once() {
    let mut state = state_with_question();
    open_form(&mut state);
    assert_eq!(type_keys(&mut state, "\x1b[A\x1b[A\x1b[A\r\r\r\r\r\x1b[200~fix it\t\r\x1b[201~\t\r"), []);
    screen(&mut state, 80, 24);
    let effects = type_keys(&mut state, "\r\r");
    assert!(matches!(&effects[..], [Effect::Launch(launch)] if launch.message == "fix it"), "{effects:?}");
    state.handle_key(&Key::Esc);
    open_form(&mut state);
    assert_eq!(type_keys(&mut state, "\t\r"), [], "the first launch is still in progress");
}

#[test]
fn a_task_leaves_its_usual_command_to_the_node_and_shows_that_it_gets_a_clone() {
    for (message, command, place) in [("fix it", "", "a clone"), ("", "claude", "the project's directory")] {
        let mut state = state_with_question();
        open_form(&mut state);
        let (name, path) = ("web".into(), "/srv/web".into());
        let project = Project { name, path, command: vec!["claude".into()], ..Default::default() };
        state.update(Message::Projects(Ok(vec![project])));
        type_keys(&mut state, &format!("{message}\t"));
        assert!(screen(&mut state, 80, 24).contains(place), "{message}");
        let effects = type_keys(&mut state, "\r");
        let [Effect::Launch(launch)] = &effects[..] else { panic!("{effects:?}") };
        assert_eq!((launch.message.as_str(), launch.command.concat().as_str()), (message, command));
    }
}

#[test]
fn an_unconfirmed_launch_is_repeated_unchanged() {
    let mut state = state_with_question();
    open_form(&mut state);
    let request = LaunchRequest::Task(Box::new(StartTaskRequest {
        request_id: "the first".into(),
        ..Default::default()
    }));
    let failure = LaunchFailure { problem: "not confirmed".into(), unconfirmed: Some(request.clone()) };
    state.update(Message::Launched(Err(failure)));
    assert_eq!(type_keys(&mut state, "other text\r\r"), [Effect::RepeatLaunch(request)]);
}

#[test]
fn the_position_in_a_long_list_is_shown_at_80_columns() {
    let (mut state, names) = (State::default(), Vec::from_iter((0..10_000).map(|n| format!("r{n}"))));
    set_runners(&mut state, &Vec::from_iter(names.iter().map(String::as_str)));
    screen(&mut state, 80, 24);
    type_keys(&mut state, "G");
    assert!(screen(&mut state, 80, 24).contains(" 10000/10000"));
    assert!(screen(&mut state, 82, 24).contains("7 audit  10000/10000"));
}
