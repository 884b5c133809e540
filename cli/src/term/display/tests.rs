use super::*;

const fn size(rows: u16, cols: u16) -> Size {
    Size { rows, cols }
}

/// A display, and the terminal that it writes to.
struct Attached {
    display: Display,
    terminal: Screen,
}

impl Attached {
    fn to(runner: Size, printed: &str, window: Size) -> Self {
        let (mut shim, mut terminal, mut display) =
            (Screen::new(runner), Screen::new(window), Display::new());
        shim.feed(printed.as_bytes());
        terminal.feed(b"$ at\r\n");
        display.fit(Some(window), runner == window);
        display.snapshot(&shim.snapshot(), runner, &shim.scrollback());
        Self { display, terminal }
    }

    fn rows(&mut self) -> Vec<String> {
        self.display.paint();
        self.terminal.feed(&self.display.take());
        self.terminal.text().rows
    }

    fn scrollback(&self) -> String {
        String::from_utf8(self.terminal.scrollback()).unwrap()
    }
}

#[test]
fn a_smaller_window_follows_the_cursor_and_cuts_no_character_in_half() {
    let mut seen =
        Attached::to(size(6, 20), "aaaaaaa\u{6f22}aaaaaaaaaaz\x1b[2Hsecond\x1b[6;3Hlast", size(3, 8));
    assert_eq!(seen.rows(), ["", "", "  last"]);
    assert_eq!(seen.terminal.cursor(), Position { row: 2, col: 6 });
    seen.display.output(b"\x1b[1;20H");
    assert_eq!(seen.rows(), ["aaaaaaaz", "", ""]);
    seen.display.output(b"\x1b[2;1H");
    assert_eq!(seen.rows(), ["aaaaaaa", "second", ""]);
}

#[test]
fn a_larger_window_shows_the_drivers_picture_and_keeps_what_scrolls_off() {
    let mut seen = Attached::to(size(2, 4), "1\r\n2\r\n3", size(4, 9));
    seen.display.output(b"\r\nabcdef\x1b[A\rX");
    assert_eq!(seen.rows(), ["Xbcd", "ef", "", ""]);
    assert_eq!(seen.scrollback(), "$ at\r\n1\r\n2\r\n3\r\n");
}

#[test]
fn a_notice_stays_while_output_scrolls_and_leaves_no_trace() {
    let mut seen = Attached::to(size(2, 9), "1\r\n2", size(2, 9));
    seen.display.set_notice("lost");
    assert_eq!(seen.rows(), ["1", " lost"]);
    seen.display.output(b"\r\n3\r\n4\x1b[3");
    assert_eq!(seen.rows(), ["3", "4"], "nothing is put inside of a sequence");
    seen.display.output(b"1m5");
    assert_eq!(seen.rows(), ["3", " lost"]);
    seen.display.set_notice("");
    assert_eq!(seen.rows(), ["3", "45"]);
    assert_eq!(seen.scrollback(), "$ at\r\n1\r\n2\r\n");
}

#[test]
fn a_gap_is_marked_behind_the_last_line_that_was_shown() {
    for window in [size(3, 9), size(5, 20)] {
        let mut seen = Attached::to(size(3, 9), "1\r\n2", window);
        seen.display.mark_gap("gap");
        seen.rows();
        assert_eq!(seen.scrollback(), "$ at\r\n1\r\n2\r\n\x1b[0;7m gap \x1b[0m\r\n");
    }
}

#[test]
fn a_query_waits_for_the_end_of_a_character() {
    let mut seen = Attached::to(size(2, 9), "", size(2, 9));
    seen.rows();
    seen.display.output(b"\xc3");
    seen.display.ask(b"?");
    assert_eq!(seen.display.take(), b"\xc3");
    seen.display.output(b"\xa9");
    assert_eq!(seen.display.take(), b"\xa9?");
}
