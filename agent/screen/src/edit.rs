//! The terminal emulator's operations that move the cursor and change cells.
//!
//! A [`Pen`] is a set of colours and text attributes. A [`Csi`] is a parsed control sequence (`ESC [`, parameters, and a final
//! byte, `action`). The *scroll region* is the range of rows that scrolling moves.
//!
//! After a character is printed in the last column, the field `self.cursor` can be one column past the right edge, until the next
//! character wraps. The method `self.cursor()` returns that position clamped to the screen.

use std::ops::Range;

use crate::Screen;
use crate::csi::Csi;
use crate::modes::{AUTOWRAP, INSERT, ORIGIN, to_line_drawing_char};
use crate::pen::Pen;
use crate::row::{Span, width_of};
use crate::size::Position;

impl Screen {
    /// Prints text at the cursor.
    pub(crate) fn print(&mut self, text: &str) {
        if self.modes.charsets.is_line_drawing_active() {
            self.print_unicode(&text.chars().map(to_line_drawing_char).collect::<String>());
        } else if text.is_ascii() {
            self.print_nonzero_width(text);
        } else {
            self.print_unicode(text);
        }
    }

    /// Prints text that can contain zero-width characters. Control characters are dropped, and any other zero-width character is
    /// added to the cell before the cursor.
    fn print_unicode(&mut self, text: &str) {
        let mut start = 0;
        for (at, zero_width_char) in text.char_indices().filter(|(_, c)| width_of(*c) == 0) {
            self.print_nonzero_width(&text[start..at]);
            start = at + zero_width_char.len_utf8();
            if !zero_width_char.is_control() {
                self.grid.row_mut(self.cursor.row).add_zero_width_char(self.cursor.col, zero_width_char);
            }
        }
        self.print_nonzero_width(&text[start..]);
    }

    /// Prints text that contains no zero-width characters.
    fn print_nonzero_width(&mut self, mut text: &str) {
        let (cols, is_autowrap, is_insert_mode) =
            (self.size().cols, self.modes.is_private_set(AUTOWRAP), self.modes.is_ansi_set(INSERT));
        self.last_printed = text.chars().next_back().or(self.last_printed);
        while !text.is_empty() {
            let col = if is_autowrap { self.cursor.col } else { self.cursor().col };
            let span = Span::fitting_prefix(text, cols - col);
            let row = self.grid.row_mut(self.cursor.row);
            if span.width > 0 {
                row.splice(col..if is_insert_mode { col } else { col + span.width }, span, &self.pen);
                row.truncate(cols);
                // If the cursor was moved to this column explicitly, pin the text to the column. When the emulated screen is
                // later drawn on a real terminal, the text then starts in that column even if the terminal draws the preceding
                // characters wider or narrower.
                if std::mem::take(&mut self.is_column_explicit) {
                    row.pin(col);
                }
                self.cursor.col = (col + span.width).min(cols - u16::from(!is_autowrap));
                text = &text[span.text.len()..];
            } else if is_autowrap {
                // The next character does not fit. Fill the row with blanks up to the cursor, and continue in the next row.
                row.pad(col);
                row.wrapped = true;
                self.cursor.col = 0;
                self.line_feed(&Pen::PLAIN);
            } else {
                // A double-width character does not fit into the last column, and wrapping is off, so the character is dropped.
                text = &text[text.ceil_char_boundary(1)..];
            }
        }
    }

    fn scroll_region(&self) -> Range<u16> {
        self.modes.region.map_or(0..self.grid.size.rows, |(top, bottom)| top..bottom + 1)
    }

    /// Moves the cursor down one row, or scrolls if the cursor is in the last row of the scroll region. A row that scrolls in is
    /// filled using `erase_pen`.
    pub(crate) fn line_feed(&mut self, erase_pen: &Pen) {
        if self.cursor.row + 1 == self.scroll_region().end {
            self.scroll_up(1, erase_pen);
        } else {
            self.cursor.row = (self.cursor.row + 1).min(self.size().rows - 1);
        }
    }

    /// Moves the cursor up one row, or scrolls if the cursor is in the first row of the scroll region.
    pub(crate) fn reverse_line_feed(&mut self) {
        if self.cursor.row == self.scroll_region().start {
            self.grid.scroll_down(self.scroll_region(), 1, &self.pen.for_erasing());
        } else {
            self.cursor.row = self.cursor.row.saturating_sub(1);
        }
    }

    /// Scrolls the scroll region up. If the region starts at the top of the main screen, the rows that scroll out go to the
    /// scrollback, even if the region ends above the bottom row. Programs that keep a fixed prompt below their output rely on
    /// that.
    fn scroll_up(&mut self, count: u16, erase_pen: &Pen) {
        let save_to_scrollback = self.scroll_region().start == 0 && !self.is_alternate();
        self.grid.scroll_up(self.scroll_region(), count, erase_pen, save_to_scrollback);
    }

    pub(crate) fn move_to_next_tab_stop(&mut self) {
        if self.cursor.col < self.size().cols {
            self.set_col(self.modes.tabs.next_stop(self.cursor.col));
        }
    }

    pub(crate) fn set_col(&mut self, col: u16) {
        self.cursor.col = col.min(self.size().cols - 1);
        self.is_column_explicit = true;
    }

    /// The rows to which the cursor can be moved by number. In origin mode, these are only the rows of the scroll region.
    pub(crate) fn addressable_rows(&self) -> Range<u16> {
        if self.modes.is_private_set(ORIGIN) { self.scroll_region() } else { 0..self.size().rows }
    }

    /// Moves the cursor to `row`, counted from the first addressable row.
    fn set_row(&mut self, row: u16) {
        let rows = self.addressable_rows();
        self.cursor.row = row.saturating_add(rows.start).min(rows.end - 1);
    }

    pub(crate) fn move_cursor_home(&mut self) {
        self.set_row(0);
        self.set_col(0);
    }

    /// Applies a sequence that moves the cursor.
    pub(crate) fn move_cursor(&mut self, csi: &Csi<'_>) {
        let (count, size, region) = (csi.param_or(0, 1), self.size(), self.scroll_region());
        let Position { row, col } = self.cursor();
        match csi.action {
            // Up. `F` also goes to the first column.
            b'A' | b'F' => {
                let top = if row < region.start { 0 } else { region.start };
                self.cursor = Position { row: row.saturating_sub(count).max(top), col };
            }
            // Down. `E` also goes to the first column.
            b'B' | b'E' | b'e' => {
                let end = if row < region.end { region.end } else { size.rows };
                self.cursor = Position { row: row.saturating_add(count).min(end - 1), col };
            }
            // Right.
            b'C' | b'a' => self.cursor.col = col.saturating_add(count).min(size.cols - 1),
            // Left.
            b'D' => self.cursor.col = self.cursor.col.saturating_sub(count),
            // To a column.
            b'G' | b'`' => self.set_col(count - 1),
            // To a row and a column.
            b'H' | b'f' => {
                self.set_row(count - 1);
                self.set_col(csi.param_or(1, 1) - 1);
            }
            // To a row.
            b'd' => self.set_row(count - 1),
            // Forward by tab stops.
            b'I' => (0..count.min(size.cols)).for_each(|_| self.move_to_next_tab_stop()),
            // Back by tab stops.
            b'Z' => {
                self.set_col((0..count.min(size.cols)).fold(col, |col, _| self.modes.tabs.previous_stop(col)))
            }
            _ => {}
        }
        if matches!(csi.action, b'E' | b'F') {
            self.set_col(0);
        }
    }

    /// Applies a sequence that inserts, deletes, erases, repeats or scrolls.
    pub(crate) fn apply_edit(&mut self, csi: &Csi<'_>) {
        let (count, cols, region) = (csi.param_or(0, 1), self.size().cols, self.scroll_region());
        let (Position { row, col }, erase_pen) = (self.cursor, self.pen.for_erasing());
        let cell_count = count.min(cols - col);
        match csi.action {
            // Insert blank cells.
            b'@' => {
                self.grid.row_mut(row).splice(col..col, Span::blanks(cell_count), &erase_pen);
                self.grid.row_mut(row).truncate(cols);
            }
            // Delete cells.
            b'P' => {
                self.grid.row_mut(row).splice(col..col + cell_count, Span::blanks(0), &erase_pen);
                self.grid.erase(row, cols - cell_count..cols, &erase_pen);
            }
            // Erase cells.
            b'X' => self.grid.erase(row, col..col + cell_count, &erase_pen),
            b'K' => self.erase_in_line(csi.param(0), &erase_pen),
            b'J' => self.erase_in_display(csi.param(0), &erase_pen),
            // Insert rows.
            b'L' if region.contains(&row) => self.grid.scroll_down(row..region.end, count, &erase_pen),
            // Delete rows.
            b'M' if region.contains(&row) => self.grid.scroll_up(row..region.end, count, &erase_pen, false),
            b'S' => self.scroll_up(count, &erase_pen),
            b'T' => self.grid.scroll_down(region, count, &erase_pen),
            // Repeat the last printed character.
            b'b' => self.print_nonzero_width(
                &self.last_printed.map(String::from).unwrap_or_default().repeat(cell_count.into()),
            ),
            _ => {}
        }
    }

    /// Erases the cursor's row from the cursor to the end (`extent` 0), from the start to the cursor (1), or entirely (2).
    fn erase_in_line(&mut self, extent: u16, erase_pen: &Pen) {
        let cols = match extent {
            0 => self.cursor.col..self.size().cols,
            1 => 0..self.cursor().col + 1,
            2 => 0..self.size().cols,
            _ => return,
        };
        self.grid.erase(self.cursor.row, cols, erase_pen);
    }

    /// Erases the screen from the cursor to the end (`extent` 0), from the start to the cursor (1), or entirely (2). An `extent`
    /// of 3 clears the scrollback instead.
    fn erase_in_display(&mut self, extent: u16, erase_pen: &Pen) {
        let rows = match extent {
            0 => self.cursor.row + u16::from(self.cursor.col > 0)..self.size().rows,
            1 => 0..self.cursor.row,
            2 => 0..self.size().rows,
            3 => return self.clear_scrollback(),
            _ => return,
        };
        self.grid.erase_rows(rows, erase_pen);
        self.erase_in_line(extent, erase_pen);
    }
}
