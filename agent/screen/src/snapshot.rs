//! Produces the escape sequences that draw this terminal emulator's screen on another terminal: the whole screen, a rectangle of
//! it, or its last rows.

use std::io::Write;

use crate::Screen;
use crate::grid::Grid;
use crate::modes::{AUTOWRAP, CURSOR_VISIBLE, Charsets, INSERT, NEWLINE, SYNC, SavedCursor};
use crate::pen::{LINK_END, Pen};
use crate::row::{Row, Span};
use crate::size::{Position, Size};

/// Blanks a terminal and moves its cursor to the top left. It erases in two steps, because tmux and some other terminals copy the
/// screen into their scrollback when all of it is erased in one step.
pub const ERASE: &[u8] = b"\x1b[m\x1b[2H\x1b[J\x1b[H\x1b[K";

/// Resets every setting that affects how text is printed: origin, insert, newline and autowrap modes, the scroll region, the
/// character sets and the text style.
const RESET_PRINTING: &[u8] = b"\x1b[?6l\x1b[4l\x1b[20l\x1b[?7h\x1b[r\x1b(B\x1b)B\x0f\x1b[m";

impl Screen {
    /// Returns bytes that reproduce this screen, with its modes, on any terminal of the same size, whatever that terminal showed
    /// before. Later output of the program that runs in the emulator can be sent directly after these bytes.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        // Turn on synchronized output (mode 2026), so that the terminal shows nothing until the drawing is complete. Then
        // do a soft reset and hide the cursor.
        let mut out = b"\x1b[?2026h\x1b[!p\x1b[?25l".to_vec();
        // The flags of the kitty keyboard protocol select how keys are reported. The alternate screen (`true`) and the main
        // screen (`false`) each have a stack of them, and only the stack of the visible screen can be set. The terminal might be
        // showing its alternate screen, so write that stack first. Then switch to the main screen (mode 1049 off).
        self.modes.write_kitty_keyboard_stack(true, &mut out);
        out.extend_from_slice(b"\x1b[?1049l");
        self.modes.write_kitty_keyboard_stack(false, &mut out);
        self.write_printing_reset(&mut out);
        self.modes.tabs.write(self.size().cols, &mut out);
        // If the program uses the alternate screen, first draw the main screen that is hidden behind it. Switching to the
        // alternate screen saves the cursor. `saved` holds the saved cursor of the main screen (0) and the alternate screen (1).
        if let Some((main, _)) = &self.hidden_main_screen {
            write_rows(main, &mut out);
            prepare_saved_cursor(self.modes.saved[0], &mut out);
            out.extend_from_slice(b"\x1b[?1049h");
            self.write_printing_reset(&mut out);
            self.modes.write_kitty_keyboard_stack(true, &mut out);
        }
        write_rows(&self.grid, &mut out);
        self.modes.write(&mut out);
        prepare_saved_cursor(self.modes.saved[usize::from(self.is_alternate())], &mut out);
        out.extend_from_slice(b"\x1b7");
        self.write_printing_reset(&mut out);
        self.restore_cursor_and_printing(&mut out);
        self.write_cursor_visibility(&mut out);
        if !self.modes.is_private_set(SYNC) {
            out.extend_from_slice(b"\x1b[?2026l");
        }
        // The program's output so far might stop in the middle of an escape sequence. Repeat the start of that sequence, so that
        // the later output completes it.
        out.extend_from_slice(&self.scanner.unfinished_bytes());
        out
    }

    /// Returns bytes that redraw the last `count` rows on a terminal that already shows this screen. The lines of `notice` cover
    /// the bottom rows. Nothing else changes, not even the saved cursor.
    #[must_use]
    pub fn draw_last_rows(&self, count: usize, notice: &str) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_printing_reset(&mut out);
        for row in (0..self.size().rows).rev().take(count) {
            write_move(row, 0, &mut out);
            out.extend_from_slice(b"\x1b[K");
            // The first argument is the terminal column in which the text begins, if that is known.
            self.grid.row(row).write(Some(0), &mut out);
        }
        write_notice(notice, self.size(), &mut out);
        self.restore_cursor_and_printing(&mut out);
        out
    }

    /// Returns bytes that draw a rectangle of this screen on a terminal of another size. The rectangle has its top left at
    /// `corner` and the size `window`. The lines of `notice` cover its bottom rows.
    #[must_use]
    pub fn draw_rectangle(&self, corner: Position, window: Size, notice: &str) -> Vec<u8> {
        let mut out = b"\x1b[?2026h\x1b[?25l\x1b[?7l\x1b[m".to_vec();
        for row_index in 0..window.rows {
            write_move(row_index, 0, &mut out);
            out.extend_from_slice(b"\x1b[K");
            if let Some(row) = self.grid.rows.get(usize::from(corner.row + row_index)) {
                row.copy_columns(corner.col..corner.col + window.cols).write(Some(0), &mut out);
            }
        }
        write_notice(notice, window, &mut out);
        let Position { row, col } = self.cursor();
        write_move(row.saturating_sub(corner.row), col.saturating_sub(corner.col), &mut out);
        self.write_cursor_visibility(&mut out);
        out.extend_from_slice(b"\x1b[?7h\x1b[?2026l");
        out
    }

    /// Returns bytes that undo the program's changes to modes, colours, tab stops and the progress bar on a terminal that shows
    /// this screen. They change no other setting, but might move the cursor.
    #[must_use]
    pub fn undo_settings(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.modes.write_undo(self.size().cols, &mut out);
        out
    }

    fn write_printing_reset(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(RESET_PRINTING);
        if self.modes.has_used_hyperlinks {
            out.extend_from_slice(LINK_END);
        }
    }

    fn write_cursor_visibility(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.modes.is_private_set(CURSOR_VISIBLE) {
            b"\x1b[?25h"
        } else {
            b"\x1b[?25l"
        });
    }

    /// Restores the cursor and the settings that [`RESET_PRINTING`] has reset. The order matters: for example, setting the scroll
    /// region moves the cursor.
    fn restore_cursor_and_printing(&self, out: &mut Vec<u8>) {
        if let Some((top, bottom)) = self.modes.region {
            write!(out, "\x1b[{};{}r", top + 1, bottom + 1).ok();
        }
        if self.is_origin_mode() {
            out.extend_from_slice(b"\x1b[?6h");
        }
        self.write_cursor(out);
        // The pen is the style of the text that is printed next.
        self.pen.write_change_from(&Pen::PLAIN, out);
        for mode in [INSERT, NEWLINE].into_iter().filter(|mode| self.modes.is_ansi_set(*mode)) {
            write!(out, "\x1b[{mode}h").ok();
        }
        if !self.modes.is_private_set(AUTOWRAP) {
            out.extend_from_slice(b"\x1b[?7l");
        }
        if self.modes.charsets != Charsets::default() {
            self.modes.charsets.write(out);
        }
    }

    /// Positions the cursor. In two cases this requires reprinting the text before the cursor: when the cursor is one past the
    /// last column, and when it follows emoji, whose width on the real terminal might differ from their width in this emulator.
    fn write_cursor(&self, out: &mut Vec<u8>) {
        let (row, col) = (self.grid.row(self.cursor.row), self.cursor.col);
        // `is_column_explicit` means that the program has moved the cursor to this column by number, so the width of the text
        // before it does not matter. `start_of` returns the first column of a character, which can be two columns wide.
        let reprint_from =
            if row.has_ambiguous_width() && !self.is_column_explicit && row.start_of(col) == col {
                0
            } else if col == self.size().cols {
                row.start_of(col - 1)
            } else {
                col
            };
        write_move(self.cursor.row.saturating_sub(self.addressable_rows().start), reprint_from, out);
        let mut reprinted = row.copy_columns(reprint_from..col);
        reprinted.pad(col - reprint_from);
        reprinted.write(Some(reprint_from), out);
    }
}

fn write_move(row: u16, col: u16, out: &mut Vec<u8>) {
    write!(out, "\x1b[{};{}H", row + 1, col + 1).ok();
}

/// Draws all rows. A wrapped line is printed in one piece, so that the terminal copies and rewraps it as one line.
fn write_rows(grid: &Grid, out: &mut Vec<u8>) {
    out.extend_from_slice(ERASE);
    for (row_index, row) in (0u16..).zip(&grid.rows).filter(|(_, row)| row.width() > 0) {
        // The terminal wraps by itself only if this row's first character does not fit at the end of the row above.
        let does_not_fit_after =
            |above: &Row| Span::fitting_prefix(row.text(), grid.size.cols - above.width()).width == 0;
        let above = row_index.checked_sub(1).map(|above| grid.row(above));
        let continues_line = above.is_some_and(|above| above.wrapped && does_not_fit_after(above));
        if !continues_line {
            write_move(row_index, 0, out);
        }
        row.write((!continues_line).then_some(0), out);
    }
}

/// Moves the cursor and sets its attributes as in `saved`, so that the caller can then make the terminal save the cursor. No
/// scroll region is set yet, so rows count from the top of the screen even in origin mode.
fn prepare_saved_cursor(saved: SavedCursor, out: &mut Vec<u8>) {
    if saved.in_origin_mode {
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
        write!(out, "\x1b[7m{}\x1b[m", Span::fitting_prefix(&text, window.cols).text).ok();
    }
}
