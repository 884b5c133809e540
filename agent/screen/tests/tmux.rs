//! Tests the emulator against a real terminal. Two windows of tmux get the same output, one directly and one with its first part
//! replaced by the emulator's scrollback and snapshot. Both must then have the same text, attributes and cursor.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their helpers")]

use std::process::Command;

use proptest::prelude::*;
use stratavore_needs as needs;
use stratavore_screen::{Screen, Size};

const SIZE: Size = Size { rows: 8, cols: 30 };

/// A private tmux server.
struct Tmux(tempfile::TempDir);

impl Tmux {
    fn start() -> Self {
        let tmux = Self(tempfile::tempdir().unwrap());
        std::fs::write(tmux.0.path().join("conf"), "set -g status off\n").unwrap();
        tmux.ask(&[
            "-f",
            "conf",
            "new",
            "-d",
            "-x",
            &SIZE.cols.to_string(),
            "-y",
            &SIZE.rows.to_string(),
            "cat",
        ]);
        tmux
    }

    fn ask(&self, arguments: &[&str]) -> String {
        let mut tmux = Command::new("tmux");
        tmux.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.0.path());
        tmux.env("LANG", "C.UTF-8").env("SHELL", "/bin/sh").current_dir(self.0.path());
        let output =
            tmux.args(["-S", "socket"]).args(arguments).output().expect("tmux, which `make test` installs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// What a new window shows of `output` from line `first` on, and where its cursor is.
    fn shows(&self, output: &[u8], first: &str) -> String {
        // The answer to the query at the end shows that everything is drawn.
        std::fs::write(self.0.path().join("output"), [output, b"\x1b[5n"].concat()).unwrap();
        let script =
            "stty raw -echo; cat output; head -c 4 >/dev/null; tmux -S socket wait -S drawn; exec cat";
        let mut arguments = vec!["new-window", script];
        let then = format!(
            "; wait drawn ; capture-pane -pe -S {first} ; display -p #{{cursor_y}},#{{cursor_x}} ; kill-window"
        );
        arguments.extend(then.split(' '));
        self.ask(&arguments)
    }

    #[track_caller]
    fn assert_same(&self, before: &str, after: &str, first: &str) {
        let mut screen = Screen::new(SIZE);
        screen.feed(before.as_bytes());
        let scroll = vec![b'\n'; usize::from(SIZE.rows) - 1];
        // Twice, since drawing again must add nothing to the scrollback.
        let replayed =
            [screen.scrollback(), scroll, screen.snapshot(), screen.snapshot(), after.into()].concat();
        let direct = self.shows([before, after].concat().as_bytes(), first);
        assert!(direct.lines().count() > SIZE.rows.into(), "tmux printed too few lines: {direct:?}");
        assert_eq!(self.shows(&replayed, first), direct, "{before:?}, then {after:?}");
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.ask(&["kill-server"]);
    }
}

#[test]
fn a_snapshot_reproduces_attributes_tab_stops_emoji_and_scrollback_in_tmux() {
    if needs::lacks(needs::program("tmux")) {
        return;
    }
    let tmux = Tmux::start();
    let family = "\u{1f468}\u{200d}\u{1f469}\u{200d}\u{1f467}";
    let lines: String =
        (0..300).map(|n| format!("\x1b[3{}m{n}\x1b[m{}\r\n", n % 8, "x".repeat(n % 70))).collect();
    for (before, after) in [
        ("\x1b[8mhidden\x1b[0;9mstruck\x1b[0;5mblink\x1b[0;53mover\x1b[0;1;2;3mall", "more"),
        (
            "\x1b[4:3;58;2;255;0;0mcurly\x1b[21;58:5:9mdouble\x1b[4:0;59;38:2::1:2:3mrgb\x1b[38;5;1mone\x1b[91m",
            "x",
        ),
        ("\x1b[3g\x1b[4G\x1bH\x1b[12G\x1bH\ra\tb", "\tc\r\n\td"),
        (&format!("$ {family} ab"), "typed"),
        (&format!("{family}\x1b[20G|\x1b[25G"), "typed"),
        ("\u{2764}\u{fe0f} \u{1f44d}\u{1f3fd} \u{1f1e9}\u{1f1ea} e\u{301} \u{6f22}", "typed"),
        ("shell\r\n\x1b[?1049h\x1b[Heditor", "\x1b[?1049l$"),
        ("\x1b[1;3r\x1b[8Hprompt\x1b[Ha\r\nb\r\nc\r\nd\r\ne", "\r\nf"),
        ("x\x1b[5b\x1b[3;6r\x1b[?6h\x1b[2;2Hy", "\x1b[9Bz"),
        (&lines, "$"),
    ] {
        tmux.assert_same(before, after, "-");
    }
}

/// A random piece of output. It avoids the cases in which tmux differs from xterm: halves of wide characters, a backspace in the
/// first column, many inserted cells, and lines inserted outside of the scroll region.
fn operation() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => "[a-z\u{e9}\u{2500}]{1,40}",
        2 => "\r\n|\r|\n|\t|x\u{8}|\u{1b}[78DEM]",
        2 => "\u{1b}\\[[1-9];[1-3]?[0-9]H",
        2 => "\u{1b}\\[[0-9]?[A-GPSTXZd]",
        1 => "\u{1b}\\[[0-2]?[JK]",
        1 => "\u{1b}\\[4;9H\u{1b}\\[[12]?[LM@]",
        2 => "\u{1b}\\[([0-9]|2[1-9]|4:3|31|44|49|92|38;5;200|48;2;1;2;3)m",
        1 => "\u{1b}\\[[1-3];[7-8]r",
    ]
}

#[test]
fn a_snapshot_reproduces_random_output_in_tmux() {
    if needs::lacks(needs::program("tmux")) {
        return;
    }
    let tmux = Tmux::start();
    // tmux prints no cells past the last written one, so write to the last cell of each row.
    let edge: String = (1..=SIZE.rows).map(|row| format!("\x1b[{row};{}H|", SIZE.cols)).collect();
    let operations = |limit| proptest::collection::vec(operation(), 0..limit);
    let cases = std::env::var("PROPTEST_CASES").map_or(40, |cases| cases.parse().unwrap());
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(before in operations(60), after in operations(5))| {
        tmux.assert_same(&before.concat(), &format!("{}##\x1b[m{edge}", after.concat()), "0");
    });
}
