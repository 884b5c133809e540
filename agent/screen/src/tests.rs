//! Tests of the emulator. The main property is that a snapshot captures the whole state: whatever a program printed, a terminal
//! that gets a snapshot and then the remaining output shows the same as one that got all the output.

use proptest::prelude::*;

use super::interpret::REPLIES_MAX;
use super::modes::AUTOWRAP;
use super::size::{COLS_MAX, ROWS_MAX, SIDE_MIN};
use super::*;

const SIZE: Size = Size { rows: 12, cols: 40 };

type Shown = (Vec<String>, Position, bool);

/// The rows with their attributes, the cursor position, and whether the alternate screen is active.
fn shown(screen: &Screen) -> Shown {
    let row = |row: &row::Row| {
        let (mut row, mut out) = (row.clone(), Vec::new());
        row.pad(screen.size().cols);
        row.write(None, &mut out);
        String::from_utf8(out).unwrap()
    };
    (screen.grid.rows.iter().map(row).collect(), screen.cursor, screen.is_alternate())
}

/// A screen of this size that has been fed `output`.
fn fed(rows: u16, cols: u16, output: &str) -> Screen {
    let mut screen = Screen::new(Size { rows, cols });
    screen.feed(output.as_bytes());
    screen
}

fn string(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn differences(left: &Shown, right: &Shown) -> Vec<String> {
    let rows = left.0.iter().zip(&right.0).enumerate().filter(|(_, (left, right))| left != right);
    let mut found: Vec<String> = rows
        .map(|(at, (left, right))| format!("row {at}: {:?} / {:?}", left.trim_end(), right.trim_end()))
        .collect();
    if (left.1, left.2) != (right.1, right.2) {
        found.push(format!("cursor, alternate: {:?} / {:?}", (left.1, left.2), (right.1, right.2)));
    }
    found
}

/// Returns a screen that got all of `bytes`, and one that got a snapshot after `cut` bytes and then the rest.
fn both(bytes: &[u8], cut: usize) -> (Screen, Screen) {
    let mut whole = Screen::new(SIZE);
    whole.feed(&bytes[..cut]);
    let mut joined = Screen::new(SIZE);
    joined.feed(b"garbage of before\x1b[?1049h\x1b[5;9r\x1b[?6h\x1b[4h\x1b(0\x1b[31m\x1b[?7l");
    joined.feed(&whole.snapshot());
    whole.feed(&bytes[cut..]);
    joined.feed(&bytes[cut..]);
    (whole, joined)
}

/// Asserts that the two screens from [`both`] end up in the same state.
fn assert_joined(bytes: &[u8], cut: usize) {
    let (whole, joined) = both(bytes, cut);
    let found = differences(&shown(&whole), &shown(&joined));
    assert!(found.is_empty(), "cut at {cut} of {:?}: {found:#?}", String::from_utf8_lossy(bytes));
    for mode in [1, 25, 1000, 1002, 1003, 1004, 1006, 2004, 2026, AUTOWRAP] {
        assert_eq!(
            whole.modes.is_private_set(mode),
            joined.modes.is_private_set(mode),
            "mode {mode}, cut at {cut}"
        );
    }
    assert_eq!((whole.panic_count(), joined.panic_count()), (0, 0));
    assert_eq!((&whole.pen, &whole.modes.palette), (&joined.pen, &joined.modes.palette));
    assert_eq!(whole.modes.title, joined.modes.title);
    assert_eq!(whole.modes.region, joined.modes.region);
    assert_eq!(whole.modes.charsets, joined.modes.charsets);
    for alternate in [false, true] {
        assert_eq!(whole.modes.kitty_flags(alternate), joined.modes.kitty_flags(alternate));
    }
}

/// The output of a full-screen program from start to exit: shell, alternate screen, colours, region scrolling, wide characters
/// and modes.
const SESSION: &str = "$ vim x\r\n\x1b[?1049h\x1b[?1h\x1b=\x1b[?2004h\x1b[?1002h\x1b[?1006h\x1b[?1004h\x1b[>1u\x1b]2;x - VIM\x1b\\\
    \x1b[2;10r\x1b[1;1H\x1b[1;44mtop line\x1b[m\x1b[10;1Hbottom of region\n\n\x1b[2;10H\x1bM\x1b[38;2;1;2;3mrgb\
    \u{6f22}\u{5b57} wide \u{e9}\x1b[2 q\x1b[?25l\x1b(0lqk\x1b(B\x1b[5;39Hwrap around\x1b[?2026h\x1b[7;1Hpart\x1b[?2026l\
    \x1b[r\x1b[12;1H\x1b[7m-- INSERT --\x1b[m\x1b[3;4H\x1b[?25h\x1b[<u\x1b[?1002l\x1b[?2004l\x1b[?1049l\x1b[?1l\x1b>done\r\n$ ";

#[test]
fn a_snapshot_at_any_byte_plus_the_rest_equals_the_whole_output() {
    for cut in 0..=SESSION.len() {
        assert_joined(SESSION.as_bytes(), cut);
    }
}

#[test]
fn a_pending_wrap_is_restored_wherever_the_cursor_is() {
    let full = "x".repeat(usize::from(SIZE.cols));
    let start = format!("\x1b[2;5r\x1b[1;31;44m\x1b[3;1H{full}");
    for then in [
        "",
        "\n",
        "\n\n\n",
        "\x1b[K",
        "\x1b[2K",
        "\x1b[M",
        "\x1b[?1049h",
        "\x1b7",
        "\x1b7\x1b[H",
        "\x1b7\x1b[?1049h",
    ] {
        for (wide, back) in [(false, ""), (true, ""), (false, "\x1b8"), (false, "\x1b[?1049l\x1b8")] {
            let wide = if wide { "\x1b[3;39H\u{6f22}" } else { "" };
            let before = format!("{start}{wide}{then}");
            assert_joined(format!("{before}{back}next").as_bytes(), before.len());
        }
    }
}

#[test]
fn origin_mode_counts_rows_from_the_scroll_region() {
    let mut screen = Screen::new(Size { rows: 6, cols: 7 });
    screen.feed(b"\x1b[?6h\x1b[4r  \x1b[2d");
    let shown = screen.text();
    assert_eq!((shown.cursor.row, shown.cursor.col), (4, 2));
    screen.feed(b"\x1b[?6l\x1b[1;3H\x1b[2d");
    let shown = screen.text();
    assert_eq!((shown.cursor.row, shown.cursor.col), (1, 2));
}

#[test]
fn a_snapshot_of_the_alternate_screen_includes_the_main_screen() {
    let mut screen = Screen::new(SIZE);
    screen.feed(b"before\r\n$ vim\x1b[?1049h\x1b[Hfull screen");
    let mut viewer = Screen::new(SIZE);
    viewer.feed(&screen.snapshot());
    assert!(viewer.text().alternate);
    viewer.feed(b"\x1b[?1049l");
    let text = viewer.text();
    assert_eq!(text.rows[0], "before");
    assert_eq!((text.cursor.row, text.cursor.col), (1, 5));
}

#[test]
fn no_wrap_mode_overwrites_the_last_column_and_insert_mode_shifts_text() {
    let mut screen = Screen::new(Size { rows: 3, cols: 5 });
    screen.feed(b"\x1b[?7labcdefgh\x1b[?7h\r\n123\r\x1b[4hX\x1b[4l");
    assert_eq!(screen.text().rows[..2], ["abcdh".to_owned(), "X123".to_owned()]);
}

#[test]
fn sizes_stay_within_bounds() {
    assert_eq!(Size::clamped(0, 0), Size { rows: SIDE_MIN, cols: SIDE_MIN });
    assert_eq!(Size::clamped(u32::MAX, 70_000), Size { rows: ROWS_MAX, cols: COLS_MAX });
    let mut screen = Screen::new(DEFAULT_SIZE);
    screen.feed(b"\x1b[40;120Hx\x1b[10;20r");
    for (rows, cols) in [(2, 2), (500, 1000), (1, 1), (24, 80)] {
        screen.resize(Size::clamped(rows, cols));
        screen.feed(b"text that wraps \x1b[999;999Hy\r\n");
    }
    assert_eq!(screen.panic_count(), 0);
}

/// Pieces that programs really send, so that random streams reach deep states.
fn piece() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        "[a-z \u{6f22}\u{e9}\u{1f600}\u{301}]{0,12}".prop_map(String::into_bytes),
        "\u{1b}\\[[0-9;:]{0,8}[@A-HJ-MPSTXZ`abdefgmrsu]".prop_map(String::into_bytes),
        "\u{1b}\\[\\?(1|6|7|25|47|1000|1002|1004|1006|1047|1048|1049|2004|2026)[hl]"
            .prop_map(String::into_bytes),
        "\u{1b}\\[[<=>?]?[0-9;]{0,5}( q|u|m|n|\\$p|!p)".prop_map(String::into_bytes),
        "\u{1b}[78DEMc=>]".prop_map(String::into_bytes),
        "\u{1b}[()][0B]".prop_map(String::into_bytes),
        "[\u{8}\t\n\r\u{e}\u{f}]{1,3}".prop_map(String::into_bytes),
        "\u{1b}\\]2;[a-z]{0,5}(\u{7}|\u{1b}\\\\)".prop_map(String::into_bytes),
        proptest::collection::vec(any::<u8>(), 0..20),
    ]
}

/// Screen operations that programs use, except those that terminals disagree on.
fn operation() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        "[a-z ]{0,30}".prop_map(String::into_bytes),
        "[\u{6f22}\u{e9}\u{301}\u{200d}]{0,4}".prop_map(String::into_bytes),
        "\u{1b}\\[[0-9]{1,2};[0-9]{1,2}H".prop_map(String::into_bytes),
        "\u{1b}\\[[0-9]?[ABCDGJKLMPSTX@d]".prop_map(String::into_bytes),
        "\u{1b}\\[([0-9]|2[1-9]|53|4:3|58;5;9|31|44|38;5;200|38;2;1;2;3)m".prop_map(String::into_bytes),
        "\u{1b}\\](8;;|8;id=1;http://a|4;1;red|12;blue|104|112)\u{7}".prop_map(String::into_bytes),
        "\u{1b}(H|\\[[03]g|\\[(4|\\?6|\\?7)[hl])".prop_map(String::into_bytes),
        "\u{1b}\\[[1-6];[7-9]r".prop_map(String::into_bytes),
        "\u{1b}\\[\\?(1|25|1000|1002|1004|1006|1049|2004|2026)[hl]".prop_map(String::into_bytes),
        "\u{1b}[78DEM]".prop_map(String::into_bytes),
        "\u{1b}[()][0B]|\u{e}|\u{f}|\r|\n|\u{8}|\t".prop_map(String::into_bytes),
        "\u{1b}\\[(>[0-9]u|<u|>4;[0-2]m|[0-6] q)".prop_map(String::into_bytes),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_snapshot_of_random_output_plus_the_rest_equals_the_whole_output(
        operations in proptest::collection::vec(operation(), 1..40), part in 0usize..1000,
    ) {
        let bytes = operations.concat();
        assert_joined(&bytes, bytes.len() * part / 1000);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_break_the_emulator(
        pieces in proptest::collection::vec(piece(), 0..60), rows in 0u32..30, cols in 0u32..50, split in 1usize..50,
    ) {
        let bytes = pieces.concat();
        let mut screen = Screen::new(SIZE);
        for chunk in bytes.chunks(split) {
            screen.feed(chunk);
        }
        screen.resize(Size::clamped(rows, cols));
        screen.feed(&bytes);
        let snapshot = screen.snapshot();
        let mut viewer = Screen::new(screen.size());
        viewer.feed(&snapshot);
        prop_assert_eq!(screen.panic_count(), 0);
        prop_assert_eq!(viewer.panic_count(), 0);
        prop_assert_eq!(shown(&viewer), shown(&screen));
        prop_assert!(viewer.take_replies().is_empty(), "a snapshot contains no terminal queries");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn resizing_and_resizing_back_keeps_text_and_cursor(
        lines in proptest::collection::vec("((\u{1b}\\[3[1-3]m)?[a-z \u{6f22}]{0,30}e\u{301}){0,4}", 0..25),
        sizes in proptest::collection::vec((2u16..30, 2u16..90), 1..4),
    ) {
        let mut screen = fed(SIZE.rows, SIZE.cols, &(lines.join("\r\n") + "$ "));
        let before = (shown(&screen), screen.scrollback());
        for (rows, cols) in sizes {
            screen.resize(Size { rows, cols });
        }
        screen.resize(SIZE);
        prop_assert_eq!((shown(&screen), screen.scrollback()), before);
    }

    #[test]
    fn removing_a_notice_restores_the_screen(
        before in proptest::collection::vec(operation(), 0..40), after in proptest::collection::vec(operation(), 0..10),
    ) {
        let (mut mirror, mut terminal) = (Screen::new(SIZE), Screen::new(SIZE));
        mirror.feed(&before.concat());
        terminal.feed(&[before.concat(), mirror.draw_last_rows(1, "a notice"), mirror.draw_last_rows(1, ""), after.concat()].concat());
        mirror.feed(&after.concat());
        prop_assert_eq!(shown(&terminal), shown(&mirror));
    }
}

#[test]
fn queries_are_answered_or_relayed_in_order_and_bounded() {
    let relayed = ["\x1b[14t", "\x1b[16t", "\x1b_Gi=1,a=q;AAAA\x1b\\", "\x1b]4;1;?\x1b\\"];
    let mut screen = fed(
        3,
        9,
        &format!("ab\x1b[6n{}\x1b]52;c;YQ==\x07\x1b]52;c;?\x07\x1b_Ga=T\x1b\\\x1b[?2048$p", relayed.concat()),
    );
    let mut expected = vec![Reply::Answer("\x1b[1;3R".into())];
    expected.extend(relayed.map(|query| Reply::Relay(query.into())));
    expected.push(Reply::Answer("\x1b[?2048;0$y".into()));
    assert_eq!(screen.take_replies(), expected);
    screen.feed(&b"\x1b[5n".repeat(10_000));
    assert_eq!(screen.take_replies().len(), REPLIES_MAX);
}

#[test]
fn the_scrollback_has_the_newest_lines_of_the_main_screen() {
    let lines = |range: std::ops::Range<usize>| range.map(|line| format!("{line}\r\n")).collect::<String>();
    let mut screen = fed(3, 9, &format!("{}\x1b[?1049h{}", lines(0..5000), lines(0..9)));
    assert_eq!(string(screen.scrollback()), lines(4998 - scrollback::ROWS_MAX..4998));
    screen.feed(b"\x1b[3J");
    assert_eq!(screen.scrollback(), b"");
    assert_eq!(fed(2, 3, "\x1b[31ma\x1b[mbcde\r\n\n").scrollback(), b"\x1b[0;31ma\x1b[0mbcde\r\n");
}

#[test]
fn memory_for_hyperlinks_and_combining_characters_is_bounded() {
    let link = format!("\x1b]8;;http://{}\x07x\r\n", "a".repeat(4000));
    assert!((300_000..400_000).contains(&fed(3, 9, &link.repeat(500)).scrollback().len()));
    assert_eq!(fed(3, 9, &format!("e{}", "\u{301}".repeat(500))).text().rows[0].chars().count(), 9);
}

#[test]
fn a_larger_window_does_not_bring_back_what_was_cleared_away() {
    let mut screen = fed(2, 9, "1\r\n2\r\n3\r\n\x1b[H\x1b[2J$ ");
    screen.resize(Size { rows: 4, cols: 9 });
    assert_eq!(screen.text().rows, ["$", "", "", ""]);
    assert_eq!(screen.scrollback(), b"1\r\n2\r\n");
}

#[test]
fn a_resize_rewraps_the_hidden_main_screen() {
    let mut screen = fed(4, 9, "12345678\r\n\x1b[?1049heditor");
    screen.resize(Size { rows: 4, cols: 5 });
    screen.feed(b"\x1b[?1049l$");
    assert_eq!(screen.text().rows, ["12345", "678", "$", ""]);
}

#[test]
fn undo_settings_resets_only_the_changed_settings() {
    assert_eq!(fed(2, 9, "text\x1b]11;?\x07\x1b]9;done\x07").undo_settings(), b"");
    let changed = fed(2, 12, "\x1b]12;red\x07\x1b]4;1;blue\x07\x1b]9;4;1;50\x07\x1b[?67h\x1b[?1036l\x1b[3g");
    assert_eq!(
        string(changed.undo_settings()),
        "\x1b[?67l\x1b[?1036h\x1b]9;4;0\x1b\\\x1b]104;1\x1b\\\x1b]112\x1b\\\x1b[3g\x1b[9G\x1bH"
    );
}
