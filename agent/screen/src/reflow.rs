//! Resizes the main screen: lines are rewrapped, and rows that a small window pushes into the scrollback come back in a large one.

use crate::grid::Grid;
use crate::row::{Row, Span};
use crate::size::{Position, Size};

/// Resizes the grid. Returns the new cursor position, on the same character as before.
pub(crate) fn resize(grid: &mut Grid, size: Size, cursor: Position) -> Position {
    let last = grid.rows.iter().rposition(|row| !row.is_blank()).unwrap_or(0).max(cursor.row.into());
    let unused = grid.rows.len() - 1 - last;
    grid.rows.truncate(last + 1);
    grid.row_mut(cursor.row).pad(cursor.col);

    let mut layout = Layout { cols: size.cols, done: Vec::new(), open: Row::default(), cursor: (0, 0) };
    grid.scrollback.take_recent().iter().for_each(|row| layout.add(row, None));
    let top = layout.done.len();
    for (at, row) in (0..).zip(&grid.rows) {
        layout.add(row, (at == cursor.row).then_some(cursor.col));
    }
    let Layout { done: mut rows, open, cursor: (cursor_row, col), .. } = layout;
    if grid.rows[last].wrapped {
        rows.push(open);
    }

    // The top row stays on top, unless the text no longer fits, or more blank rows than before would be left at the bottom.
    let height = usize::from(size.rows);
    let first = top.clamp(rows.len().saturating_sub(height), (rows.len() + unused).saturating_sub(height));
    let first = first.min(cursor_row);
    grid.rows = rows.split_off(first).into();
    grid.rows.resize(height, Row::default());
    grid.size = size;
    for row in rows {
        grid.scrollback.push(row);
    }
    Position { row: u16::try_from(cursor_row - first).unwrap_or(0), col }
}

/// Collects the text into rows of the new width.
struct Layout {
    cols: u16,
    done: Vec<Row>,
    open: Row,
    cursor: (usize, u16),
}

impl Layout {
    fn add(&mut self, row: &Row, cursor: Option<u16>) {
        if let Some(col) = cursor.map(|col| row.start_of(col)) {
            self.append(&row.part(0..col));
            self.cursor = (self.done.len(), self.open.width());
            self.add(&row.part(col..row.width()), None);
            let (at, col) = self.cursor;
            if self.done.get(at).is_some_and(|row| row.wrapped && row.width() == col) {
                self.cursor = (at + 1, 0);
            }
        } else if row.wrapped {
            self.append(row);
        } else if self.open.width() == 0 && row.width() <= self.cols {
            self.done.push(row.clone());
        } else {
            // Blanks at the end of a line get no row of their own.
            let text_width = Span::front(row.text().trim_end_matches(' '), row.width()).width;
            self.append(&row.part(0..text_width));
            self.append(&row.part(text_width..text_width + self.cols - self.open.width()));
            self.done.push(std::mem::take(&mut self.open));
        }
    }

    fn append(&mut self, row: &Row) {
        for (Span { mut text, .. }, pen) in row.spans() {
            while !text.is_empty() {
                let span = Span::front(text, self.cols - self.open.width());
                self.open.push(span, pen);
                text = &text[span.text.len()..];
                if !text.is_empty() {
                    self.open.wrapped = true;
                    self.done.push(std::mem::take(&mut self.open));
                }
            }
        }
    }
}
