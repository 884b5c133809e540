//! Sizes of terminals and their bounds.

/// The most rows of a screen.
pub(crate) const ROWS_MAX: u16 = 500;
/// The most columns of a screen.
pub(crate) const COLS_MAX: u16 = 1000;

/// The fewest rows, and also the fewest columns, of a screen. It is 2 because a wide character needs two columns.
pub(crate) const SIDE_MIN: u16 = 2;

/// The size of a terminal until a user connects to it. The usual 80x24 is not used, because programs wrap their output badly at
/// that size.
pub const DEFAULT_SIZE: Size = Size { rows: 40, cols: 120 };

/// Size of a terminal, in cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub rows: u16,
    pub cols: u16,
}

impl Size {
    /// Creates a size, with `rows` and `cols` clamped to the bounds above.
    #[must_use]
    pub fn clamped(rows: u32, cols: u32) -> Self {
        let clamp = |value: u32, max: u16| u16::try_from(value).unwrap_or(max).clamp(SIDE_MIN, max);
        Self { rows: clamp(rows, ROWS_MAX), cols: clamp(cols, COLS_MAX) }
    }

    pub(crate) fn clamp_to_bounds(self) -> Self {
        Self::clamped(self.rows.into(), self.cols.into())
    }
}

/// The position of a cell, counted from 0. Inside this crate, the cursor's column can be one past the last column, which means
/// that the next character wraps to a new line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    pub row: u16,
    pub col: u16,
}

impl Position {
    pub(crate) fn clamp_to(self, size: Size) -> Self {
        Self { row: self.row.min(size.rows - 1), col: self.col.min(size.cols - 1) }
    }
}
