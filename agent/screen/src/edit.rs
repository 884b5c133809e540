//! The operations that move the cursor and change cells.

use std::ops::Range;

use crate::Screen;
use crate::csi::Csi;
use crate::modes::{AUTOWRAP, INSERT, ORIGIN, line_drawing};
use crate::pen::Pen;
use crate::row::{Span, width_of};
use crate::size::Position;

impl Screen {
    pub(crate) fn print(&mut self, text: &str) {
        if self.modes.charsets.drawing() {
            self.print_characters(&text.chars().map(line_drawing).collect::<String>());
        } else if text.is_ascii() {
            self.put(text);
        } else {
            self.print_characters(text);
        }
    }

    fn print_characters(&mut self, text: &str) {
        let mut from = 0;
        for (at, mark) in text.char_indices().filter(|(_, c)| width_of(*c) == 0) {
            self.put(&text[from..at]);
            from = at + mark.len_utf8();
            if !mark.is_control() {
                self.grid.row_mut(self.cursor.row).combine(self.cursor.col, mark);
            }
        }
        self.put(&text[from..]);
    }

    /// Prints characters that all have a width.
    fn put(&mut self, mut text: &str) {
        let (cols, wraps, inserts) =
            (self.size().cols, self.modes.private(AUTOWRAP), self.modes.ansi(INSERT));
        self.last = text.chars().next_back().or(self.last);
        while !text.is_empty() {
            let col = if wraps { self.cursor.col } else { self.cursor().col };
            let span = Span::front(text, cols - col);
            let row = self.grid.row_mut(self.cursor.row);
            if span.width > 0 {
                row.splice(col..if inserts { col } else { col + span.width }, span, &self.pen);
                row.truncate(cols);
                if std::mem::take(&mut self.placed) {
                    row.pin(col);
                }
                self.cursor.col = (col + span.width).min(cols - u16::from(!wraps));
                text = &text[span.text.len()..];
            } else if wraps {
                row.pad(col);
                row.wrapped = true;
                self.cursor.col = 0;
                self.index(&Pen::PLAIN);
            } else {
                // A wide character has no place in the last column.
                text = &text[text.ceil_char_boundary(1)..];
            }
        }
    }

    /// The rows of the scroll region.
    fn region(&self) -> Range<u16> {
        self.modes.region.map_or(0..self.grid.size.rows, |(top, bottom)| top..bottom + 1)
    }

    /// Moves the cursor a row down, scrolling at the bottom of the region.
    pub(crate) fn index(&mut self, eraser: &Pen) {
        if self.cursor.row + 1 == self.region().end {
            self.scroll_up(1, eraser);
        } else {
            self.cursor.row = (self.cursor.row + 1).min(self.size().rows - 1);
        }
    }

    /// Moves the cursor a row up, scrolling at the top of the region.
    pub(crate) fn reverse_index(&mut self) {
        if self.cursor.row == self.region().start {
            self.grid.scroll_down(self.region(), 1, &self.pen.eraser());
        } else {
            self.cursor.row = self.cursor.row.saturating_sub(1);
        }
    }

    /// Scrolls the region up. If it starts at the top row, the rows that leave go to the scrollback: programs with a fixed prompt
    /// below their output rely on that.
    fn scroll_up(&mut self, count: u16, eraser: &Pen) {
        let keep = self.region().start == 0 && !self.is_alternate();
        self.grid.scroll_up(self.region(), count, eraser, keep);
    }

    pub(crate) fn tab(&mut self) {
        if self.cursor.col < self.size().cols {
            self.set_col(self.modes.tabs.after(self.cursor.col));
        }
    }

    pub(crate) fn set_col(&mut self, col: u16) {
        self.cursor.col = col.min(self.size().cols - 1);
        self.placed = true;
    }

    /// The rows that the program can address.
    pub(crate) fn addressable(&self) -> Range<u16> {
        if self.modes.private(ORIGIN) { self.region() } else { 0..self.size().rows }
    }

    fn set_row(&mut self, row: u16) {
        let rows = self.addressable();
        self.cursor.row = row.saturating_add(rows.start).min(rows.end - 1);
    }

    pub(crate) fn home(&mut self) {
        self.set_row(0);
        self.set_col(0);
    }

    /// Applies a sequence that moves the cursor.
    pub(crate) fn move_cursor(&mut self, csi: &Csi<'_>) {
        let (count, size, region) = (csi.param_or(0, 1), self.size(), self.region());
        let Position { row, col } = self.cursor();
        match csi.action {
            b'A' | b'F' => {
                let top = if row < region.start { 0 } else { region.start };
                self.cursor = Position { row: row.saturating_sub(count).max(top), col };
            }
            b'B' | b'E' | b'e' => {
                let end = if row < region.end { region.end } else { size.rows };
                self.cursor = Position { row: row.saturating_add(count).min(end - 1), col };
            }
            b'C' | b'a' => self.cursor.col = col.saturating_add(count).min(size.cols - 1),
            b'D' => self.cursor.col = self.cursor.col.saturating_sub(count),
            b'G' | b'`' => self.set_col(count - 1),
            b'H' | b'f' => {
                self.set_row(count - 1);
                self.set_col(csi.param_or(1, 1) - 1);
            }
            b'd' => self.set_row(count - 1),
            b'I' => (0..count.min(size.cols)).for_each(|_| self.tab()),
            b'Z' => self.set_col((0..count.min(size.cols)).fold(col, |col, _| self.modes.tabs.before(col))),
            _ => {}
        }
        if matches!(csi.action, b'E' | b'F') {
            self.set_col(0);
        }
    }

    /// Applies a sequence that inserts, deletes, erases, repeats or scrolls.
    pub(crate) fn edit(&mut self, csi: &Csi<'_>) {
        let (count, cols, region) = (csi.param_or(0, 1), self.size().cols, self.region());
        let (Position { row, col }, eraser) = (self.cursor, self.pen.eraser());
        let cells = count.min(cols - col);
        match csi.action {
            b'@' => {
                self.grid.row_mut(row).splice(col..col, Span::blanks(cells), &eraser);
                self.grid.row_mut(row).truncate(cols);
            }
            b'P' => {
                self.grid.row_mut(row).splice(col..col + cells, Span::blanks(0), &eraser);
                self.grid.erase(row, cols - cells..cols, &eraser);
            }
            b'X' => self.grid.erase(row, col..col + cells, &eraser),
            b'K' => self.erase_in_line(csi.param(0), &eraser),
            b'J' => self.erase_in_display(csi.param(0), &eraser),
            b'L' if region.contains(&row) => self.grid.scroll_down(row..region.end, count, &eraser),
            b'M' if region.contains(&row) => self.grid.scroll_up(row..region.end, count, &eraser, false),
            b'S' => self.scroll_up(count, &eraser),
            b'T' => self.grid.scroll_down(region, count, &eraser),
            b'b' => self.put(&self.last.map(String::from).unwrap_or_default().repeat(cells.into())),
            _ => {}
        }
    }

    fn erase_in_line(&mut self, part: u16, eraser: &Pen) {
        let cols = match part {
            0 => self.cursor.col..self.size().cols,
            1 => 0..self.cursor().col + 1,
            2 => 0..self.size().cols,
            _ => return,
        };
        self.grid.erase(self.cursor.row, cols, eraser);
    }

    fn erase_in_display(&mut self, part: u16, eraser: &Pen) {
        let rows = match part {
            0 => self.cursor.row + u16::from(self.cursor.col > 0)..self.size().rows,
            1 => 0..self.cursor.row,
            2 => 0..self.size().rows,
            3 => return self.clear_scrollback(),
            _ => return,
        };
        self.grid.erase_rows(rows, eraser);
        self.erase_in_line(part, eraser);
    }
}
