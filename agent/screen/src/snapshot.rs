//! Serializes the screen for another terminal: all of it, a part, or one row.

use std::io::Write;

use crate::Screen;
use crate::grid::Grid;
use crate::modes::{AUTOWRAP, CURSOR_VISIBLE, Charsets, INSERT, NEWLINE, SYNC, Saved};
use crate::pen::{LINK_END, Pen};
use crate::row::{Row, Span};
use crate::size::{Position, Size};

/// Blanks a terminal and moves its cursor to the top left. It erases in two steps, since tmux and others copy a screen that is
/// erased at once into their scrollback.
pub const ERASE: &[u8] = b"\x1b[m\x1b[2H\x1b[J\x1b[H\x1b[K";

/// Switches off everything that changes what printing does.
const PRINT_PLAINLY: &[u8] = b"\x1b[?6l\x1b[4l\x1b[20l\x1b[?7h\x1b[r\x1b(B\x1b)B\x0f\x1b[m";

impl Screen {
    /// Bytes that draw this state on any terminal of the same size, whatever it showed before. Output that follows the bytes fed so far
    /// can be sent directly after them.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        // Synchronized output hides the drawing.
        let mut out = b"\x1b[?2026h\x1b[!p\x1b[?25l".to_vec();
        self.modes.write_kitty(true, &mut out);
        out.extend_from_slice(b"\x1b[?1049l");
        self.modes.write_kitty(false, &mut out);
        self.write_plainly(&mut out);
        self.modes.tabs.write(self.size().cols, &mut out);
        if let Some((main, _)) = &self.hidden {
            write_rows(main, &mut out);
            write_saved(self.modes.saved[0], &mut out);
            out.extend_from_slice(b"\x1b[?1049h");
            self.write_plainly(&mut out);
            self.modes.write_kitty(true, &mut out);
        }
        write_rows(&self.grid, &mut out);
        self.modes.write(&mut out);
        write_saved(self.modes.saved[usize::from(self.is_alternate())], &mut out);
        out.extend_from_slice(b"\x1b7");
        self.write_plainly(&mut out);
        self.write_position(&mut out);
        self.write_visibility(&mut out);
        if !self.modes.private(SYNC) {
            out.extend_from_slice(b"\x1b[?2026l");
        }
        out.extend_from_slice(&self.scanner.held());
        out
    }

    /// Redraws the last `count` rows on a terminal that already shows this state, with the lines of `notice` over them. Nothing
    /// else changes, not even the saved cursor.
    #[must_use]
    pub fn last_rows(&self, count: usize, notice: &str) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_plainly(&mut out);
        for row in (0..self.size().rows).rev().take(count) {
            write_move(row, 0, &mut out);
            out.extend_from_slice(b"\x1b[K");
            self.grid.row(row).write(Some(0), &mut out);
        }
        write_notice(notice, self.size(), &mut out);
        self.write_position(&mut out);
        out
    }

    /// For a terminal of another size: draws what fits `window` from `corner` on, with `notice` in the window's last row.
    #[must_use]
    pub fn part(&self, corner: Position, window: Size, notice: &str) -> Vec<u8> {
        let mut out = b"\x1b[?2026h\x1b[?25l\x1b[?7l\x1b[m".to_vec();
        for at in 0..window.rows {
            write_move(at, 0, &mut out);
            out.extend_from_slice(b"\x1b[K");
            if let Some(row) = self.grid.rows.get(usize::from(corner.row + at)) {
                row.part(corner.col..corner.col + window.cols).write(Some(0), &mut out);
            }
        }
        write_notice(notice, window, &mut out);
        let Position { row, col } = self.cursor();
        write_move(row.saturating_sub(corner.row), col.saturating_sub(corner.col), &mut out);
        self.write_visibility(&mut out);
        out.extend_from_slice(b"\x1b[?7h\x1b[?2026l");
        out
    }

    /// Undoes the program's changes to modes, colours, tab stops and progress bar on a terminal that is in this state, and
    /// changes no other setting. The cursor may move.
    #[must_use]
    pub fn undo(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.modes.write_undo(self.size().cols, &mut out);
        out
    }

    fn write_plainly(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(PRINT_PLAINLY);
        if self.modes.links_used {
            out.extend_from_slice(LINK_END);
        }
    }

    fn write_visibility(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.modes.private(CURSOR_VISIBLE) { b"\x1b[?25h" } else { b"\x1b[?25l" });
    }

    /// Puts back what [`PRINT_PLAINLY`] has switched off, and the cursor, in the order in which they may be set.
    fn write_position(&self, out: &mut Vec<u8>) {
        if let Some((top, bottom)) = self.modes.region {
            write!(out, "\x1b[{};{}r", top + 1, bottom + 1).ok();
        }
        if self.is_origin_mode() {
            out.extend_from_slice(b"\x1b[?6h");
        }
        self.write_cursor(out);
        self.pen.write_after(&Pen::PLAIN, out);
        for mode in [INSERT, NEWLINE].into_iter().filter(|mode| self.modes.ansi(*mode)) {
            write!(out, "\x1b[{mode}h").ok();
        }
        if !self.modes.private(AUTOWRAP) {
            out.extend_from_slice(b"\x1b[?7l");
        }
        if self.modes.charsets != Charsets::default() {
            self.modes.charsets.write(out);
        }
    }

    /// Positions the cursor. Two positions are reachable only by reprinting the text before them: one past the last column, and
    /// after emoji that the terminal may draw narrower or wider than this emulator counts.
    fn write_cursor(&self, out: &mut Vec<u8>) {
        let (row, col) = (self.grid.row(self.cursor.row), self.cursor.col);
        let from = if row.has_ambiguous_width() && !self.placed && row.start_of(col) == col {
            0
        } else if col == self.size().cols {
            row.start_of(col - 1)
        } else {
            col
        };
        write_move(self.cursor.row.saturating_sub(self.addressable().start), from, out);
        let mut before = row.part(from..col);
        before.pad(col - from);
        before.write(Some(from), out);
    }
}

fn write_move(row: u16, col: u16, out: &mut Vec<u8>) {
    write!(out, "\x1b[{};{}H", row + 1, col + 1).ok();
}

/// Draws all rows. A wrapped line is printed in one piece, so that the terminal copies and rewraps it as one line.
fn write_rows(grid: &Grid, out: &mut Vec<u8>) {
    out.extend_from_slice(ERASE);
    for (at, row) in (0u16..).zip(&grid.rows).filter(|(_, row)| row.width() > 0) {
        let overflows = |above: &Row| Span::front(row.text(), grid.size.cols - above.width()).width == 0;
        let above = at.checked_sub(1).map(|above| grid.row(above));
        let continues_line = above.is_some_and(|above| above.wrapped && overflows(above));
        if !continues_line {
            write_move(at, 0, out);
        }
        row.write((!continues_line).then_some(0), out);
    }
}

/// Leaves the terminal ready to save this cursor. There is no scroll region yet, so rows count from the top in any mode.
fn write_saved(saved: Saved, out: &mut Vec<u8>) {
    if saved.origin {
        out.extend_from_slice(b"\x1b[?6h");
    }
    write_move(saved.position.row, saved.position.col, out);
    saved.style.write(out);
    saved.charsets.write(out);
}

fn write_notice(notice: &str, window: Size, out: &mut Vec<u8>) {
    for (row, line) in (0..window.rows).rev().zip(notice.lines().rev()) {
        let text = format!(" {line} ").replace(char::is_control, " ");
        write_move(row, 0, out);
        write!(out, "\x1b[7m{}\x1b[m", Span::front(&text, window.cols).text).ok();
    }
}
