//! Tests that a program looks the same through `launch` as directly in a terminal, and that the CLI's tables fit a small
//! window.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::tmux::Tmux;
use stratavore_needs as needs;

use super::{farm, words};

/// Runs `script` in two tmux terminals, once through Stratavore and once directly. `before` runs in the terminal itself.
fn both(farm: &LocalFarm, term: &str, before: &str, script: &str) -> [Tmux; 2] {
    needs::require_programs(&["tmux"]);
    let launch = format!(
        "{} --context {} launch web --",
        farm.binaries().cli().display(),
        farm.admin_context().display()
    );
    [launch.as_str(), ""].map(|launcher| {
        let command = ["sh", "-c", &format!("{before}; exec {launcher} bash -c \"$0\""), script];
        Tmux::start(&farm.path("home"), term, &command, 24, 80).expect("tmux is installed")
    })
}

#[track_caller]
fn same(terminals: &[Tmux; 2], expected: &str) {
    eventually("the same screen as without Stratavore", SOON, || {
        let [ours, theirs] = terminals.each_ref().map(Tmux::grid);
        if ours == theirs && theirs.to_string().contains(expected) {
            Ok(())
        } else {
            Err(format!("{:?}\n{ours}\n{theirs}", ours.difference(&theirs)))
        }
    });
}

#[test]
fn six_terminal_types_show_the_same_with_and_without_stratavore() {
    let farm = farm();
    let script = "tput clear; echo $TERM $COLORTERM $(tput colors); tput khome | cat -v; tput cup 3 9; tput setaf 3; tput smso; \
        echo a; tput sgr0; tput smul; echo b; tput rmul; echo ready; read -r word; echo \"${#word} $word\"; exec cat";
    let kinds = ["xterm-256color", "xterm", "screen", "tmux-256color", "linux", "vt100"];
    for terminals in kinds.map(|term| both(&farm, term, "true", script)) {
        same(&terminals, "ready");
        terminals.iter().for_each(|terminal| terminal.type_bytes("cafè\x7fé\r".as_bytes()));
        same(&terminals, "4 café");
    }
}

#[test]
fn a_program_can_query_the_terminals_background_colour() {
    let farm = farm();
    let ask = "stty -echo; printf '\\e]11;?\\a'; read -rd $'\\a' answer; echo \"${answer#*;}\"; exec cat";
    let light = "tmux set window-style fg=#000000,bg=#ffffff";
    let terminals = both(&farm, "xterm-256color", light, &format!("tput clear; echo ready; read; {ask}"));
    same(&terminals, "ready");
    terminals.iter().for_each(|terminal| terminal.type_bytes(b"\r"));
    same(&terminals, "rgb:ff");
    let unattended = farm.running("web", &[], &["bash", "-c", ask]);
    eventually_true("an answer without a terminal", SOON, || {
        farm.cli(&["screen", &unattended]).stdout.contains("rgb:0000")
    });
}

#[test]
fn a_paste_of_five_megabytes_arrives_whole() {
    let farm = farm();
    let (text, file): (String, _) =
        ((0..250_000).map(|line| format!("{line:014} é\x1dd\n")).collect(), farm.path("pasted"));
    fs::write(&file, &text).unwrap();
    let script = format!(
        "tput clear; stty raw -echo; printf '\\e[?2004hready '; head -c {} | cksum; exec cat",
        text.len() + 12
    );
    let terminals = both(&farm, "xterm-256color", "true", &script);
    same(&terminals, "ready");
    terminals.iter().for_each(|terminal| terminal.paste(&file));
    same(&terminals, " 5000012");
}

#[test]
fn tables_fit_eighty_columns_and_watch_counts_the_rows_that_do_not_fit() {
    let farm = farm();
    farm.cli(&words("launch web --count 30 --label nowhere=yes -- sleep 100000")).ok();
    for line in [
        "status",
        "token list",
        "hosts",
        "hosts --verbose",
        "runners",
        "runners --verbose",
        "projects",
        "explain web-1",
    ] {
        let mut terminal = farm.terminal_of(farm.cli_command(&words(line)).env("NO_COLOR", "1"), 24, 80);
        assert!(terminal.wait().success());
        let shown = String::from_utf8(terminal.raw()).unwrap();
        let is_table = |row: &&str| row.contains("  ") && !row.starts_with("FEATURES");
        assert!(shown.lines().filter(is_table).all(|row| row.chars().count() <= 80), "{line}:\n{shown}");
    }
    let watch = farm.terminal_of(farm.cli_command(&["watch"]).env("NO_COLOR", "1"), 24, 80);
    watch.shows("… 9 more");
    farm.cli(&words("kill all")).ok();
    watch.shows("terminated");
    assert!(watch.grid().lines()[0].starts_with("NAME"));
}
