//! Tests of `Display`, which computes what `stratavore attach` writes to the user's terminal. Here a terminal emulator, `Screen`, stands in
//! for that terminal.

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
    /// Attaches a window to a runner whose screen shows `printed`. The terminal already shows one line, the shell's `$ at`.
    fn to(runner_size: Size, printed: &str, window: Size) -> Self {
        let (mut runner_screen, mut terminal, mut display) =
            (Screen::new(runner_size), Screen::new(window), Display::new());
        runner_screen.feed(printed.as_bytes());
        terminal.feed(b"$ at\r\n");
        // The runner's screen follows the window of the driver.
        let is_driver = runner_size == window;
        display.set_window(Some(window), is_driver);
        display.apply_snapshot(&runner_screen.snapshot(), runner_size, &runner_screen.scrollback());
        Self { display, terminal }
    }

    /// Writes all pending output to the terminal, and returns the rows that it then shows.
    fn rows(&mut self) -> Vec<String> {
        self.display.paint();
        self.terminal.feed(&self.display.take_output());
        self.terminal.text().rows
    }

    fn scrollback(&self) -> String {
        String::from_utf8(self.terminal.scrollback()).unwrap()
    }
}

#[test]
fn a_smaller_window_follows_the_cursor_and_cuts_no_character_in_half() {
    let mut attached =
        Attached::to(size(6, 20), "aaaaaaa\u{6f22}aaaaaaaaaaz\x1b[2Hsecond\x1b[6;3Hlast", size(3, 8));
    assert_eq!(attached.rows(), ["", "", "  last"]);
    assert_eq!(attached.terminal.cursor(), Position { row: 2, col: 6 });
    attached.display.feed_output(b"\x1b[1;20H");
    assert_eq!(attached.rows(), ["aaaaaaaz", "", ""]);
    attached.display.feed_output(b"\x1b[2;1H");
    assert_eq!(attached.rows(), ["aaaaaaa", "second", ""]);
}

#[test]
fn a_larger_window_shows_the_runners_screen_and_keeps_lines_that_scroll_off() {
    let mut attached = Attached::to(size(2, 4), "1\r\n2\r\n3", size(4, 9));
    attached.display.feed_output(b"\r\nabcdef\x1b[A\rX");
    assert_eq!(attached.rows(), ["Xbcd", "ef", "", ""]);
    assert_eq!(attached.scrollback(), "$ at\r\n1\r\n2\r\n3\r\n");
}

#[test]
fn a_notice_stays_while_output_scrolls_and_leaves_no_trace() {
    let mut attached = Attached::to(size(2, 9), "1\r\n2", size(2, 9));
    attached.display.set_notice("lost");
    assert_eq!(attached.rows(), ["1", " lost"]);
    attached.display.feed_output(b"\r\n3\r\n4\x1b[3");
    assert_eq!(attached.rows(), ["3", "4"], "the notice is not drawn inside an escape sequence");
    attached.display.feed_output(b"1m5");
    assert_eq!(attached.rows(), ["3", " lost"]);
    attached.display.set_notice("");
    assert_eq!(attached.rows(), ["3", "45"]);
    assert_eq!(attached.scrollback(), "$ at\r\n1\r\n2\r\n");
}

/// A gap is output of the runner that was skipped.
#[test]
fn a_gap_is_marked_after_the_last_line_that_was_shown() {
    for window in [size(3, 9), size(5, 20)] {
        let mut attached = Attached::to(size(3, 9), "1\r\n2", window);
        attached.display.mark_gap("gap");
        attached.rows();
        assert_eq!(attached.scrollback(), "$ at\r\n1\r\n2\r\n\x1b[0;7m gap \x1b[0m\r\n");
    }
}

/// A query is a question to the terminal. Here it arrives between the two bytes of a UTF-8 character.
#[test]
fn a_query_waits_for_the_end_of_a_character() {
    let mut attached = Attached::to(size(2, 9), "", size(2, 9));
    attached.rows();
    attached.display.feed_output(b"\xc3");
    attached.display.queue_query(b"?");
    assert_eq!(attached.display.take_output(), b"\xc3");
    attached.display.feed_output(b"\xa9");
    assert_eq!(attached.display.take_output(), b"\xa9?");
}
