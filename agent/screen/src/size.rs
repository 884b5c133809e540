//! Sizes of terminals and their bounds.

/// The most rows of a screen.
pub(crate) const ROWS_MAX: u16 = 500;
/// The most columns of a screen.
pub(crate) const COLS_MAX: u16 = 1000;

/// The fewest rows and columns of a screen. A wide character needs two columns.
pub(crate) const SIDE_MIN: u16 = 2;

/// The size of a terminal before anybody attaches. It is larger than 80x24, at which programs wrap their output badly.
pub const DEFAULT_SIZE: Size = Size { rows: 40, cols: 120 };

/// Size of a terminal, in cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub rows: u16,
    pub cols: u16,
}

impl Size {
    /// Clamps any size to the bounds.
    #[must_use]
    pub fn clamped(rows: u32, cols: u32) -> Self {
        let side = |value: u32, max: u16| u16::try_from(value).unwrap_or(max).clamp(SIDE_MIN, max);
        Self { rows: side(rows, ROWS_MAX), cols: side(cols, COLS_MAX) }
    }

    pub(crate) fn bounded(self) -> Self {
        Self::clamped(self.rows.into(), self.cols.into())
    }
}

/// A cell, counted from 0. Inside the crate a cursor may be one column past the last: the next character wraps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    pub row: u16,
    pub col: u16,
}

impl Position {
    pub(crate) fn within(self, size: Size) -> Self {
        Self { row: self.row.min(size.rows - 1), col: self.col.min(size.cols - 1) }
    }
}
