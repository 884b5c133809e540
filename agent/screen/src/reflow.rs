//! Resizes a terminal's main screen (as opposed to the alternate screen) and rewraps its lines. When the window shrinks, rows
//! move into the scrollback. When it grows again, those rows return to the screen.

use crate::grid::Grid;
use crate::row::{Row, Span};
use crate::size::{Position, Size};

/// Resizes the grid. Returns the new cursor position, on the same character as before.
pub(crate) fn resize(grid: &mut Grid, size: Size, cursor: Position) -> Position {
    let last_used_row = grid.rows.iter().rposition(|row| !row.is_blank()).unwrap_or(0).max(cursor.row.into());
    let blank_rows_below = grid.rows.len() - 1 - last_used_row;
    grid.rows.truncate(last_used_row + 1);
    grid.row_mut(cursor.row).pad(cursor.col);

    let mut layout =
        Layout { cols: size.cols, finished_rows: Vec::new(), current_row: Row::default(), cursor: (0, 0) };
    // Rewrap the rows that have scrolled off since the screen was last cleared, too, because they might return to the screen.
    grid.scrollback.take_recent().iter().for_each(|row| layout.add_row(row, None));
    let old_top_row = layout.finished_rows.len();
    for (row_index, row) in (0..).zip(&grid.rows) {
        layout.add_row(row, (row_index == cursor.row).then_some(cursor.col));
    }
    let Layout { finished_rows: mut rows, current_row, cursor: (cursor_row, col), .. } = layout;
    if grid.rows[last_used_row].wrapped {
        rows.push(current_row);
    }

    // Keep the same row at the top of the screen if possible. Start further down if the text would not fit, and further up if the
    // bottom would have more blank rows than before.
    let height = usize::from(size.rows);
    let new_top_row = old_top_row
        .clamp(rows.len().saturating_sub(height), (rows.len() + blank_rows_below).saturating_sub(height));
    // The cursor must stay on the screen.
    let new_top_row = new_top_row.min(cursor_row);
    grid.rows = rows.split_off(new_top_row).into();
    grid.rows.resize(height, Row::default());
    grid.size = size;
    for row in rows {
        grid.scrollback.push(row);
    }
    Position { row: u16::try_from(cursor_row - new_top_row).unwrap_or(0), col }
}

/// Collects the text into rows of the new width.
struct Layout {
    cols: u16,
    finished_rows: Vec<Row>,
    current_row: Row,
    /// The cursor's new position: a row index, counted from the first finished row, and a column.
    cursor: (usize, u16),
}

impl Layout {
    /// Adds a row of the old width. `cursor_col` is set if the cursor is in that row. A row is `wrapped` if its line continues in
    /// the next row.
    fn add_row(&mut self, row: &Row, cursor_col: Option<u16>) {
        // Split the row at the cursor, to learn where the cursor ends up. `start_of` returns the first column of a character, so
        // that a wide character is not split.
        if let Some(col) = cursor_col.map(|col| row.start_of(col)) {
            self.append_text(&row.copy_columns(0..col));
            self.cursor = (self.finished_rows.len(), self.current_row.width());
            self.add_row(&row.copy_columns(col..row.width()), None);
            // If the line was wrapped exactly at the cursor, the cursor's character is now at the start of the next row.
            let (cursor_row, col) = self.cursor;
            if self.finished_rows.get(cursor_row).is_some_and(|row| row.wrapped && row.width() == col) {
                self.cursor = (cursor_row + 1, 0);
            }
        } else if row.wrapped {
            self.append_text(row);
        } else if self.current_row.width() == 0 && row.width() <= self.cols {
            self.finished_rows.push(row.clone());
        } else {
            // The line ends here. Trailing spaces are kept only as far as they fit in its last row.
            let text_width = Span::fitting_prefix(row.text().trim_end_matches(' '), row.width()).width;
            self.append_text(&row.copy_columns(0..text_width));
            self.append_text(
                &row.copy_columns(text_width..text_width + self.cols - self.current_row.width()),
            );
            self.finished_rows.push(std::mem::take(&mut self.current_row));
        }
    }

    /// Appends the text of `row` to the current row, and starts a new row whenever the current row is full.
    fn append_text(&mut self, row: &Row) {
        for (Span { mut text, .. }, style) in row.spans() {
            while !text.is_empty() {
                let span = Span::fitting_prefix(text, self.cols - self.current_row.width());
                self.current_row.push(span, style);
                text = &text[span.text.len()..];
                if !text.is_empty() {
                    self.current_row.wrapped = true;
                    self.finished_rows.push(std::mem::take(&mut self.current_row));
                }
            }
        }
    }
}
