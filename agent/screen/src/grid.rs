//! The rows of one screen, and how they scroll.

use std::collections::VecDeque;
use std::ops::Range;

use crate::pen::Pen;
use crate::row::Row;
use crate::scrollback::Scrollback;
use crate::size::{Position, Size};

/// The main screen or the alternate one.
#[derive(Debug)]
pub(crate) struct Grid {
    pub(crate) size: Size,
    pub(crate) rows: VecDeque<Row>,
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
    pub(crate) fn erase(&mut self, row: u16, cols: Range<u16>, eraser: &Pen) {
        let to_end = !cols.is_empty() && cols.end == self.size.cols;
        if to_end && cols.start == 0 {
            self.row_mut(row).clear();
        }
        let row = self.row_mut(row);
        row.wrapped &= !to_end;
        row.erase(cols, eraser);
    }

    /// Blanks whole rows.
    pub(crate) fn erase_rows(&mut self, rows: Range<u16>, eraser: &Pen) {
        if rows == (0..self.size.rows) {
            self.scrollback.seal();
        }
        rows.for_each(|row| self.erase(row, 0..self.size.cols, eraser));
    }

    /// Moves `rows` up by `count`. With `keep`, the rows that leave at the top go to the scrollback.
    pub(crate) fn scroll_up(&mut self, rows: Range<u16>, count: u16, eraser: &Pen, keep: bool) {
        if !keep {
            self.end_line_above(rows.start);
        }
        for _ in 0..count.min(rows.end - rows.start) {
            let gone = self.rows.remove(rows.start.into()).unwrap_or_default();
            let spare = if keep { self.scrollback.push(gone) } else { gone };
            self.insert_blank(rows.end - 1, spare, eraser);
        }
    }

    /// Moves `rows` down.
    pub(crate) fn scroll_down(&mut self, rows: Range<u16>, count: u16, eraser: &Pen) {
        for _ in 0..count.min(rows.end - rows.start) {
            let gone = self.rows.remove((rows.end - 1).into()).unwrap_or_default();
            self.insert_blank(rows.start, gone, eraser);
        }
        self.end_line_above(rows.start);
        self.end_line_above(rows.end);
    }

    fn insert_blank(&mut self, at: u16, mut spare: Row, eraser: &Pen) {
        spare.clear();
        spare.erase(0..self.size.cols, eraser);
        if usize::from(at) == self.rows.len() {
            self.rows.push_back(spare);
        } else {
            self.rows.insert(at.into(), spare);
        }
    }

    /// Records that the line above `row` does not wrap into it.
    fn end_line_above(&mut self, row: u16) {
        match row.checked_sub(1) {
            Some(above) => self.row_mut(above).wrapped = false,
            None => self.scrollback.end_line(),
        }
    }

    /// Crops to the new size, but keeps the cursor's row. Returns the new cursor position.
    pub(crate) fn crop(&mut self, size: Size, cursor: Position) -> Position {
        self.rows.drain(..usize::from((cursor.row + 1).saturating_sub(size.rows)));
        self.rows.resize(size.rows.into(), Row::default());
        self.rows.iter_mut().for_each(|row| row.truncate(size.cols));
        self.size = size;
        cursor.within(size)
    }
}
