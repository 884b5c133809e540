//! Tests that a runner's terminal behaves like a native one: size, scrollback, rewrapping, queries and keys. Also tests the
//! messages shown when it cannot.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::terminal::Terminal;
use stratavore_chaos::tmux::Tmux;
use stratavore_needs as needs;

const DETACH: &[u8] = b"\x1dd";

fn farm() -> LocalFarm {
    let farm = LocalFarm::start();
    farm.project("demo");
    farm
}

/// Launches a runner for `script`, and waits until its screen shows `last`.
fn printed(farm: &LocalFarm, script: &str, last: &str) -> String {
    let runner = farm.running("demo", &[], &["sh", "-c", script]);
    eventually_true("its output", SOON, || farm.cli(&["screen", &runner]).stdout.contains(last));
    runner
}

fn in_tmux(farm: &LocalFarm, command: &[&str], rows: u16, cols: u16) -> Tmux {
    needs::require_programs(&["tmux"]);
    Tmux::start(&farm.path("home"), "xterm-256color", command, rows, cols).expect("tmux is installed")
}

fn cli_in_tmux(farm: &LocalFarm, arguments: &[&str], rows: u16, cols: u16) -> Tmux {
    let (cli, context) =
        (farm.binaries().cli().display().to_string(), farm.admin_context().display().to_string());
    in_tmux(farm, &[&[cli.as_str(), "--context", &context], arguments].concat(), rows, cols)
}

/// Waits until both terminals contain `last` and have the same content, scrollback included. Skips the detach hint that
/// `attach` prints first.
#[track_caller]
fn same(attached: &Tmux, direct: &Tmux, last: &str) {
    eventually("the same as without attach", SOON, || {
        let (ours, theirs) = (attached.everything(), direct.everything());
        let is_same = ours.split_once("then d\n").is_some_and(|(_, rest)| rest == theirs);
        if is_same && theirs.contains(last) { Ok(()) } else { Err(format!("{ours}\n-- directly:\n{theirs}")) }
    });
}

fn detach(mut client: Terminal) -> Terminal {
    client.type_bytes(DETACH);
    assert!(client.wait().success());
    client
}

#[test]
fn a_launched_program_starts_with_the_size_of_the_window() {
    let farm = farm();
    let command = ["sh", "-c", "stty size; ls -C /usr/share; echo over; exec cat"];
    let launched = cli_in_tmux(&farm, &[&["launch", "demo", "--"], &command[..]].concat(), 9, 70);
    same(&launched, &in_tmux(&farm, &command, 9, 70), "over");
}

#[test]
fn scrollback_attributes_and_long_lines_survive_an_attach_from_a_small_window() {
    let farm = farm();
    let script = "seq 300; seq -s, 1 33; printf '\\033[8mhid\\033[0;9mout\\033[0;4:3;58;5;1mcurl\\033[m over'; exec cat";
    let runner = printed(&farm, script, "over");
    let visitor = farm.terminal(&["attach", &runner], 5, 40);
    visitor.shows("32,33");
    detach(visitor);
    let (attached, direct) = (
        cli_in_tmux(&farm, &["attach", &runner, "--steal"], 24, 100),
        in_tmux(&farm, &["sh", "-c", script], 24, 100),
    );
    same(&attached, &direct, "over");
    // Backspace deletes the whole multi-byte character, also from the input that the program reads.
    for tmux in [&attached, &direct] {
        tmux.type_bytes("a\u{e9}\x7fb\r".as_bytes());
    }
    same(&attached, &direct, "\nab");
}

#[test]
fn an_observer_with_a_larger_window_sees_the_drivers_screen() {
    let farm = farm();
    let runner = farm.running("demo", &["-e", "PS1=ready> "], &["bash", "--norc"]);
    let driver = farm.terminal(&["attach", &runner], 10, 40);
    driver.shows("ready>");
    let observer = farm.terminal(&["attach", &runner, "--observe"], 30, 90);
    observer.shows("ready>");
    driver.type_bytes(format!("{}\x01edited ", "a long line ".repeat(9)).as_bytes());
    driver.shows("ready> edited a");
    eventually("the same screen as the driver's", SOON, || {
        let (ours, theirs) = (observer.grid(), driver.grid());
        let is_same = ours.lines()[..10] == theirs.lines() && ours.cursor == theirs.cursor;
        if is_same { Ok(()) } else { Err(format!("{ours}\n{theirs}")) }
    });
    observer.type_bytes(b"x");
    observer.receives("--steal");
}

#[test]
fn a_lost_connection_notice_appears_without_a_key_press_and_clears_on_reconnect() {
    let farm = farm();
    let runner = printed(&farm, "seq 50; printf last; exec cat", "last");
    let client = farm.terminal(&["attach", &runner], 24, 80);
    client.shows("50");
    farm.freeze_node(0);
    client.shows("the connection is lost");
    farm.thaw_node(0);
    eventually_true("the notice to disappear", SOON, || client.grid().lines()[23] == "last");
    client.type_bytes(b" key");
    client.shows("last key");
}

#[test]
fn what_a_slow_terminal_has_missed_is_marked() {
    let farm = farm();
    let runner = printed(
        &farm,
        "echo ready; read a; yes $(seq 30) | head -c 30000000; echo; echo over; exec cat",
        "ready",
    );
    let client = farm.terminal(&["attach", &runner, "--observe"], 40, 120);
    client.shows("ready");
    client.read_on(false);
    farm.cli(&["send", &runner, "--key", "enter"]).ok();
    eventually_true("the flood to end", SOON, || farm.cli(&["screen", &runner]).stdout.contains("over"));
    client.read_on(true);
    client.shows("over");
    client.receives(&format!("bytes skipped to catch up; see: stratavore logs {runner}"));
}

#[test]
fn the_programs_colours_and_links_are_set_on_attach_and_reset_on_detach() {
    let farm = farm();
    let script = "printf '\\033]12;red\\a\\033]4;1;blue\\a\\033]9;4;1;5\\a\\033[?67h\\033]8;;http://a\\aover'; exec cat";
    let runner = printed(&farm, script, "over");
    let client = farm.terminal(&["attach", &runner], 24, 80);
    for set in ["]12;red", "]4;1;blue", "]9;4;1;5", "[?67h", "]8;;http://a\x1b\\over"] {
        client.receives(set);
    }
    let client = detach(client);
    for reset in ["]112", "]104;1", "]9;4;0", "[?67l"] {
        client.receives(reset);
    }
}

#[test]
fn queries_that_the_shim_cannot_answer_go_to_the_drivers_terminal() {
    let farm = farm();
    let record = farm.path("answers");
    let script = format!(
        "stty raw -echo; echo ready; read a; printf '\\033[14t\\033]52;c;?\\a\\033]4;1;?\\a\\033[5nasked'; exec cat >{}",
        record.display()
    );
    let runner = printed(&farm, &script, "ready");
    let observer = farm.terminal(&["attach", &runner, "--observe"], 40, 120);
    let driver = farm.terminal(&["attach", &runner], 40, 120);
    observer.shows("ready");
    driver.shows("ready");
    let asked = std::time::Instant::now();
    driver.type_bytes(b"\n");
    driver.receives("\x1b[14t\x1b[c");
    driver.receives("\x1b]4;1;?\x07\x1b[c");
    // This terminal answers the size query but not the palette query.
    driver.type_bytes(b"\x1b[4;600;800t\x1b[?1;2c\x1b[?1;2c");
    let answers = eventually("both answers", SOON, || {
        let answers = fs::read_to_string(&record).unwrap_or_default();
        if answers.contains('t') && answers.contains('n') { Ok(answers) } else { Err(answers) }
    });
    // The shim keeps answers in order for only two seconds, which a busy machine may exceed.
    let late = asked.elapsed().as_secs() >= 2 && answers == "\x1b[0n\x1b[4;600;800t";
    assert!(answers == "\x1b[4;600;800t\x1b[0n" || late, "{answers:?}");
    observer.shows("asked");
    assert!(
        !String::from_utf8_lossy(&observer.raw()).contains("]4;1;?"),
        "an observer was asked for its palette"
    );
    assert!(
        !String::from_utf8_lossy(&driver.raw()).contains("]52"),
        "the driver was asked for its clipboard"
    );
}

#[test]
fn a_lone_detach_prefix_and_pasted_detach_keys_reach_the_program() {
    let farm = farm();
    let runner = printed(&farm, "stty raw -echo; echo ready; exec cat -v", "ready");
    let client = farm.terminal(&["attach", &runner], 24, 80);
    client.shows("ready");
    client.type_bytes(b"\x1d");
    client.shows("^]");
    client.type_bytes(b"\x1b[200~\x1dd\x1b[201~");
    client.shows("^]^[[200~^]d^[[201~");
    detach(client);
}

#[test]
fn the_exit_message_is_printed_on_its_own_line() {
    let farm = farm();
    for arguments in [&["launch", "demo", "--", "printf", "x"][..], &["logs", "demo-1"]] {
        let mut client = farm.terminal(arguments, 24, 80);
        assert!(client.wait().success());
        let grid = client.grid();
        assert!(grid.lines().contains(&"x".to_owned()) && grid.cursor.1 == 0, "{grid}");
    }
}

#[test]
fn a_question_over_the_screen_shows_escape_sequences_line_ends_and_invisible_marks_as_text() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.project("web");
    // Codex does not show its question while the hook waits, so `attach` draws it.
    let script =
        "run: rm -rf a; : '\x1b]0;owned\x07\x1b[2J\u{9b}H\r\u{202e}\u{200b}\u{e0041}\nCtrl-] then 1 deny'";
    farm.running(
        "web",
        &["--workspace", "scratch", "--isolation=process"],
        &["codex", "exec", "--sandbox=danger-full-access", script],
    );
    let id = farm.await_question("web-1", "rm -rf a");
    let terminal = farm.terminal(&["attach", "web-1"], 24, 100);
    terminal.shows(&format!("Ctrl-] then 1 allow, 2 deny; or: stratavore inbox answer {id}"));
    let lines = terminal.grid().lines();
    assert_eq!(
        Vec::from_iter(lines[20..23].iter().map(|line| line.trim())),
        [
            "web-1 wants to use Bash:",
            r"| rm -rf a; : '\x1b]0;owned\x07\x1b[2J\x9bH\x0d\u{202e}\u{200b}\u{e0041}",
            "| Ctrl-] then 1 deny'",
        ]
    );
    assert!(!String::from_utf8_lossy(&terminal.raw()).contains("\x1b]0;owned"));
}
