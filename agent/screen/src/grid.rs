//! The rows of one screen of a terminal emulator, and how they scroll.
//!
//! A *line* of text can wrap over several rows. A row is `wrapped` if its line continues in the next row. A `Pen` is a set of
//! colours and text attributes, and `blank_pen` is the pen that erased cells get.

use std::collections::VecDeque;
use std::ops::Range;

use crate::pen::Pen;
use crate::row::Row;
use crate::scrollback::Scrollback;
use crate::size::{Position, Size};

/// One of a terminal's two screens: the main screen, or the alternate screen that full-screen programs use.
#[derive(Debug)]
pub(crate) struct Grid {
    pub(crate) size: Size,
    pub(crate) rows: VecDeque<Row>,
    /// The rows that have scrolled off the top of the screen.
    pub(crate) scrollback: Scrollback,
}

impl Grid {
    pub(crate) fn new(size: Size) -> Self {
        Self { size, rows: vec![Row::default(); size.rows.into()].into(), scrollback: Scrollback::default() }
    }

    pub(crate) fn row(&self, row: u16) -> &Row {
        &self.rows[row.into()]
    }

    pub(crate) fn row_mut(&mut self, row: u16) -> &mut Row {
        &mut self.rows[row.into()]
    }

    /// Blanks a part of a row.
    pub(crate) fn erase(&mut self, row: u16, cols: Range<u16>, blank_pen: &Pen) {
        let reaches_right_edge = !cols.is_empty() && cols.end == self.size.cols;
        if reaches_right_edge && cols.start == 0 {
            self.row_mut(row).clear();
        }
        let row = self.row_mut(row);
        row.wrapped &= !reaches_right_edge;
        row.erase(cols, blank_pen);
    }

    /// Blanks whole rows.
    pub(crate) fn erase_rows(&mut self, rows: Range<u16>, blank_pen: &Pen) {
        if rows == (0..self.size.rows) {
            // Once the whole screen is cleared, a later resize must not bring rows back from the scrollback.
            self.scrollback.on_screen_cleared();
        }
        rows.for_each(|row| self.erase(row, 0..self.size.cols, blank_pen));
    }

    /// Moves `rows` up by `count`. If `save_to_scrollback` is true, the rows that leave at the top go to the scrollback.
    pub(crate) fn scroll_up(
        &mut self,
        rows: Range<u16>,
        count: u16,
        blank_pen: &Pen,
        save_to_scrollback: bool,
    ) {
        if !save_to_scrollback {
            self.end_line_above(rows.start);
        }
        for _ in 0..count.min(rows.end - rows.start) {
            let removed = self.rows.remove(rows.start.into()).unwrap_or_default();
            // `push` returns an unused row, whose memory is reused for the new blank row.
            let spare = if save_to_scrollback { self.scrollback.push(removed) } else { removed };
            self.insert_blank(rows.end - 1, spare, blank_pen);
        }
    }

    /// Moves `rows` down by `count`.
    pub(crate) fn scroll_down(&mut self, rows: Range<u16>, count: u16, blank_pen: &Pen) {
        for _ in 0..count.min(rows.end - rows.start) {
            let removed = self.rows.remove((rows.end - 1).into()).unwrap_or_default();
            self.insert_blank(rows.start, removed, blank_pen);
        }
        self.end_line_above(rows.start);
        self.end_line_above(rows.end);
    }

    /// Inserts a blank row, reusing the memory of `spare`.
    fn insert_blank(&mut self, at: u16, mut spare: Row, blank_pen: &Pen) {
        spare.clear();
        spare.erase(0..self.size.cols, blank_pen);
        if usize::from(at) == self.rows.len() {
            self.rows.push_back(spare);
        } else {
            self.rows.insert(at.into(), spare);
        }
    }

    /// Records that the row above `row` does not wrap into `row`.
    fn end_line_above(&mut self, row: u16) {
        match row.checked_sub(1) {
            Some(above) => self.row_mut(above).wrapped = false,
            None => self.scrollback.end_line(),
        }
    }

    /// Crops or pads the screen to the new size. Rows are dropped at the top if the cursor would otherwise be below the last row.
    /// Returns the new cursor position.
    pub(crate) fn crop(&mut self, size: Size, cursor: Position) -> Position {
        self.rows.drain(..usize::from((cursor.row + 1).saturating_sub(size.rows)));
        self.rows.resize(size.rows.into(), Row::default());
        self.rows.iter_mut().for_each(|row| row.truncate(size.cols));
        self.size = size;
        cursor.clamp_to(size)
    }
}
