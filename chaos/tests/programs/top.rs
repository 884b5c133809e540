//! `stratavore top` on real terminals.

use std::path::Path;

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::terminal::Terminal;
use stratavore_chaos::tmux::Tmux;

use crate::roles::{person, words};

const ESC: &[u8] = b"\x1b";
const UP: &str = "\x1b[A";
const DETACH: &[u8] = b"\x1dd";
const IDLE: [&str; 2] = ["sleep", "100000"];

fn text_of(terminal: &Terminal) -> String {
    terminal.grid().lines().join("\n")
}

/// Types `keys`, and waits until the screen shows `shown`.
#[track_caller]
fn press(terminal: &Terminal, keys: &str, shown: &str) {
    terminal.type_bytes(keys.as_bytes());
    terminal.shows(shown);
}

#[track_caller]
fn back(terminal: &Terminal) {
    terminal.type_bytes(ESC);
    terminal.shows("? keys");
}

#[track_caller]
fn tmux_shows(tmux: &Tmux, text: &str) -> String {
    eventually(&format!("{text:?} in tmux"), SOON, || {
        let screen = tmux.grid().lines().join("\n");
        if screen.contains(text) { Ok(screen) } else { Err(format!("\n{screen}")) }
    })
}

fn top_of(farm: &LocalFarm, context: &Path) -> Terminal {
    farm.terminal_of(&farm.cli_command_as(context, &["top"]), 24, 100)
}

#[test]
fn claudes_question_comes_first_and_is_answered_in_place_in_tmux() {
    stratavore_needs::require_programs(&["tmux"]);
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    let name = farm.asking_claude();
    farm.running("web", &words("--workspace scratch --name newer"), &IDLE);
    let script = format!(
        "{} --context {} top; echo ended with $?; exec cat",
        farm.binaries().cli().display(),
        farm.admin_context().display()
    );
    let tmux = Tmux::start(&farm.path("home"), "tmux-256color", &["sh", "-c", &script], 24, 80).unwrap();
    tmux_shows(&tmux, "> newer ");
    let id = farm.ask(&name, "one");
    let screen = tmux_shows(&tmux, "Bash: echo one");
    let rows: Vec<&str> = screen.lines().collect();
    assert!(rows[0].starts_with("1 waiting") && rows[3].starts_with(&format!("  {name} ")), "{screen}");
    assert!(rows[4].starts_with("> newer "), "the selection stays with its row: {screen}");
    tmux.type_bytes(b"ka");
    assert!(tmux_shows(&tmux, " choose ").contains("echo one >>went-on"));
    tmux.type_bytes(b"1\r");
    tmux_shows(&tmux, &format!("answered {name}: allow"));
    farm.went_on_once(&name, &id, "one");
    tmux_shows(&tmux, "0 waiting");
    tmux.type_bytes(b"c");
    tmux_shows(&tmux, "run: echo one");
    tmux.type_bytes(b"qq");
    tmux_shows(&tmux, "ended with 0");
    assert!(!tmux.alternate());
}

#[test]
fn a_question_answered_elsewhere_cannot_be_answered_again_and_users_see_only_what_they_may() {
    let farm = SessionFarm::start(Plan::default(), 2);
    let name = farm.asking_script();
    farm.project("api");
    let viewer = top_of(&farm, &person(&farm, "viewer", "--as viewer"));
    let stranger = top_of(&farm, &person(&farm, "stranger", "--as developer --project api"));
    let top = farm.terminal(&["top"], 24, 100);
    let first = farm.ask(&name, "one");
    top.shows("echo one");
    let context = farm.admin_context().to_string_lossy().into_owned();
    let line = ["--", "stratavore", "--context", &context, "--timeout", "1m", "inbox", "answer", ""];
    let offered = run(farm.bare_command(&line).env("COMPLETE", "fish")).ok();
    assert!(offered.stdout.contains(&first), "{offered}");

    viewer.shows("1 waiting");
    assert!(text_of(&viewer).contains(&name));
    press(&viewer, "2", "cannot show the inbox");
    press(&viewer, "1Ky", "cannot kill");
    press(&viewer, "l", "cannot read the log");
    assert!(!String::from_utf8_lossy(&viewer.raw()).contains("went-on"));
    stranger.shows("Nothing runs");
    press(&stranger, "2", "Nobody waits");
    assert!(!String::from_utf8_lossy(&stranger.raw()).contains(&name));

    press(&top, "w", " choose ");
    press(&top, "2", "Enter sends it");
    farm.cli(&["inbox", "answer", &first, "allow"]).ok();
    farm.went_on_once(&name, &first, "one");
    let second = farm.ask(&name, "two");
    top.shows("no longer open");
    top.type_bytes(b"\r1\r");
    back(&top);
    top.shows("echo two");
    press(&top, "a", " choose ");
    assert_eq!(farm.question(&second)["state"], "open");
    press(&top, "1\r", "answered");
    farm.went_on_once(&name, &second, "two");

    let other = format!("host-{}", 1 - farm.host_of(&name));
    press(&top, "m", &format!("> {other}"));
    press(&top, "\r", &format!("has moved to {other}"));
    assert_eq!(farm.session(&name)["host"], other.as_str());
    press(&top, "Ky", "r resume");
    press(&top, "r", "m move");
    assert_eq!(farm.session(&name)["live"], true);
}

#[test]
fn it_filters_attaches_explains_kills_and_neutralizes_untrusted_escape_sequences() {
    let farm = LocalFarm::start();
    farm.project("web");
    let hostile = "\x1b]0;owned\x07\x1b[2J\u{9b}2J\r\nsecond line";
    let script = r#"printf 'before%s\n' "$0"; echo written; exec cat"#;
    let talker = farm.running("web", &words("--name talker"), &["sh", "-c", script, hostile]);
    let bystander = farm.running("web", &words("--name bystander"), &IDLE);
    drop(farm.launch("web", &words("--name picky --label gpu=yes"), &IDLE));
    farm.cli(&words("budget set daily 50 --usd")).ok();
    let mut top = farm.terminal(&["top"], 24, 200);
    top.shows("2 working  1 queued");
    top.shows("second line'");
    press(&top, "?", "kill it; you are asked to confirm");
    back(&top);
    press(&top, "5", "$0.00 of $50.00");
    press(&top, "4", "> picky");
    top.shows("no host fits");
    press(&top, "e", "gpu=yes");
    back(&top);
    press(&top, "3", "ready");
    press(&top, "\r", "/host:");
    assert!(!text_of(&top).contains("picky"));
    press(&top, "1/TALK\r", "> talker");
    press(&top, "l", "logs of talker");
    farm.cli_until_ok(&["send", "talker", "meanwhile\n"]);
    top.shows("meanwhile");
    back(&top);
    let raw = String::from_utf8_lossy(&top.raw()).into_owned();
    assert!(!raw.contains("\x1b]") && !raw.contains(['\x07', '\u{9b}']), "{raw:?}");

    press(&top, "\r", "meanwhile");
    press(&top, "typed inside\r", "typed inside");
    top.type_bytes(DETACH);
    top.shows("> talker");
    press(&top, "K", "Kill talker of project web");
    press(&top, "\r", "? keys");
    assert_eq!(farm.runner(&talker)["state"], "running");
    press(&top, "Ky", "terminated");
    assert_eq!(farm.runner(&talker)["state"], "terminated");

    press(&top, "1/byst\r", "> bystander");
    top.resize(24, 1);
    eventually_true("the small screen", SOON, || top.grid().lines().concat().starts_with("0waiting"));
    top.type_bytes(b"Kyq");
    assert!(top.wait().success() && top.is_cooked());
    assert_eq!(farm.runner(&bystander)["state"], "running");
    farm.cli(&["top"]).refused(2, &["needs a terminal", "watch"]);
}

#[test]
fn it_survives_a_failover_marks_stale_data_and_restores_the_terminal() {
    let mut farm = Plan::default().nodes(3).start();
    farm.project("web");
    farm.running("web", &words("--name early"), &IDLE);
    let mut top = farm.terminal(&["top"], 24, 100);
    let node = eventually("the node that it talks to", SOON, || {
        let screen = text_of(&top);
        (0..3).find(|at| screen.contains(&format!("old, node {}", farm.node_id(*at)))).ok_or(screen)
    });
    farm.kill_node_at(node);
    farm.cli_until_ok(&words("kill early"));
    top.shows("terminated");
    farm.kill_node_at((node + 1) % 3);
    top.shows("STALE");
    assert!(text_of(&top).contains("early"), "the last known data stays on screen");
    press(&top, "e", "explain early");
    back(&top);
    farm.start_node_at(node);
    top.shows("old, node");
    top.signal(Signal::TERM);
    assert_eq!(top.wait().code(), Some(143));
    assert!(top.is_cooked() && top.with_screen(|screen| !screen.alternate_screen() && !screen.hide_cursor()));
}

#[test]
fn the_form_starts_a_task_and_the_chart_shows_its_spending() {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("api");
    farm.cli(&words("new web -- claude --permission-mode manual")).ok();
    farm.cli(&words("budget set --scope project:web daily 100M")).ok();
    let top = farm.terminal(&["top"], 24, 80);
    top.shows("Press n");
    press(&top, "n", "‹ api ›");
    press(&top, &format!("{}w", UP.repeat(4)), "claude --permission-mode manual");
    press(&top, "\t\t '\t\x1b[D\tsay: quince\t", "Enter starts it");
    press(&top, "\r", "a quote that is not closed");
    back(&top);
    press(&top, "n", "say: quince");
    assert!(farm.runners().is_empty());
    press(&top, &format!("{UP}{UP}\x7f\t\t\t"), "Enter starts it");
    press(&top, "\r\r\r", "> web-1");
    farm.await_session("web-1", "its answer", |session| session["last_sentence"] == "quince");
    assert_eq!(farm.runners().len(), 1);
    press(&top, "5", "┄ daily budget");
    eventually("a bar in the chart", SOON, || {
        let screen = text_of(&top);
        if screen.contains("k tokens in 30 days") && screen.contains('▁') { Ok(()) } else { Err(screen) }
    });
    press(&top, "u", "web: $");
}

#[test]
fn the_form_shows_a_refusal_in_place_and_the_audit_tab_lists_requests() {
    let farm = LocalFarm::start();
    farm.project("web");
    let viewer = top_of(&farm, &person(&farm, "vera", "--as viewer"));
    let top = farm.terminal(&["top"], 24, 100);
    for terminal in [&viewer, &top] {
        terminal.shows("Press n");
        press(terminal, "n", "‹ web ›");
        // Which program is preselected depends on what this machine has installed.
        terminal.type_bytes(format!("{}\t", UP.repeat(4)).as_bytes());
        terminal.shows("> Program");
        for (shown, next) in [("Claude Code", "Codex"), ("Codex", "OpenCode"), ("OpenCode", "plain command")]
        {
            if text_of(terminal).contains(shown) {
                press(terminal, " ", next);
            }
        }
        press(terminal, "\techo \"from the\" form; exec cat\t\t", "Enter starts it");
    }
    press(&viewer, "\r", "cannot launch in web");
    assert!(text_of(&viewer).contains("exec cat"), "the form keeps its values");
    press(&top, "\r", "> web-1");
    press(&top, "l", "from the form");
    back(&top);

    press(&top, "7", "create_project");
    farm.cli(&words("quotas set web max-runners 7")).ok();
    top.shows("set_quota");
    press(&top, "/admin launch\r", "1/1");
    press(&top, "\r", "user/admin");
}

#[test]
fn a_launch_that_the_cluster_did_not_confirm_is_repeated_and_starts_one_runner() {
    let farm = LocalFarm::start();
    farm.cli(&words("new web -- sleep 100000")).ok();
    let top = farm.terminal(&words("--timeout 5s top"), 24, 100);
    top.shows("Press n");
    press(&top, "n", "sleep 100000");
    // In the project's own directory a plain command needs no other call before the launch itself.
    top.type_bytes(b"\t");
    top.shows("> Works in");
    if !text_of(&top).contains("if it is free") {
        press(&top, " ", "if it is free");
    }
    press(&top, "\t", "Enter starts it");
    // The request waits in the frozen node's socket, so the node may still carry it out later.
    farm.freeze_node(0);
    press(&top, "\r", "may or may not exist");
    farm.thaw_node(0);
    farm.cli_until_ok(&["runners"]);
    press(&top, "\r", "> web-1");
    assert_eq!(farm.runners().len(), 1);
}
