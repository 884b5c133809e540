//! Fuzzes the terminal emulator that keeps a runner's screen on its host. A viewer that attaches is sent a
//! snapshot of that screen, which must show the same text.

use stratavore_screen::{Screen, Size};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "screen",
    about: "a runner's output on its server-side screen: the picture that a viewer is sent shows the same text",
    form: Form::Text(&[
        "\x1b[",
        "\x1b[?1049h",
        "\x1b[?1049l",
        "\x1b[?6h",
        "\x1b[2;5r",
        "\x1b[H",
        "\x1b[2J",
        "\x1b[K",
        "\x1b7",
        "\x1b8",
        "\x1b[4h",
        "\x1b[?7l",
        "\x1b[?7h",
        "\x1b(0",
        "\x1b(B",
        "\x1b[1;31m",
        "\x1b[m",
        "\x1b]0;title\x07",
        "\x1b[6n",
        "\x1b[999C",
        "\x1b[999B",
        "\x1b[L",
        "\x1b[M",
        "\x1b[P",
        "\x1b[@",
        "\x1b[S",
        "\x1b[T",
        "\r",
        "\n",
        "\t",
        "\x08",
        "\x1bM",
        "\x1bD",
        "\x1bE",
        "\x1b[!p",
        "\x1bc",
        "世",
        "🦀",
        "e\u{301}",
        ";",
        "m",
        "0",
        "65535",
    ]),
    run,
    examples,
};

/// A small screen, so that output often reaches its edges. The input's first byte may resize it halfway
/// through.
const SIZE: Size = Size { rows: 5, cols: 12 };

fn run(input: &[u8]) -> u64 {
    let Some((first, output)) = input.split_first() else { return 0 };
    let mut screen = Screen::new(SIZE);
    let (before, after) = output.split_at(output.len() / 2);
    screen.feed(before);
    let resized = Size { rows: 1 + u16::from(first & 7), cols: 1 + u16::from(first >> 3) };
    if first & 1 == 1 {
        screen.resize(resized);
    }
    screen.feed(after);
    assert_eq!(screen.panic_count(), 0, "the emulator panicked");
    let shown = screen.text();
    let mut viewer = Screen::new(screen.size());
    viewer.feed(&screen.snapshot());
    assert_eq!(viewer.text(), shown, "the snapshot shows different text than the screen");
    let rows = shown.rows.iter().filter(|row| !row.is_empty()).count() as u8;
    hash(&[rows, u8::from(shown.alternate), u8::from(shown.cursor_hidden), shown.cursor.row as u8])
}

fn examples() -> Vec<Vec<u8>> {
    let shell = "\0\x1b[?2004h$ ls\r\n\x1b[?2004l\rfile  other\r\n\x1b[1;31mred\x1b[0m\r\n";
    let editor =
        "\x01\x1b7\x1b[?1049h\x1b[2;4r\x1b[?25lone\r\ntwo\r\n\x1b[4;1Hbelow\x1b[M\x1b[?1049l\x1b8after";
    let wide = "\x09世界🦀 e\u{301}\x1b(0lqk\x1b(B\t|\x1b[4hins\x1b[4l\x1b[?7lno wrapping here\x1b[?7h";
    [shell, editor, wide].map(|text| text.as_bytes().to_vec()).to_vec()
}
