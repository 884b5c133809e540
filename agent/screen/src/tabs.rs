//! The tab stops of the emulated terminal. Columns are counted from 0.

use std::collections::BTreeSet;
use std::io::Write;

use crate::size::COLS_MAX;

const DEFAULT_SPACING: u16 = 8;

/// The columns that have a tab stop. This is `None` until the program in the terminal changes the stops. While it is `None`, the
/// default stops apply here, and the stops of a user's real terminal are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tabs(Option<BTreeSet<u16>>);

fn default_stops() -> BTreeSet<u16> {
    (DEFAULT_SPACING..COLS_MAX).step_by(DEFAULT_SPACING.into()).collect()
}

impl Tabs {
    pub(crate) fn stops_mut(&mut self) -> &mut BTreeSet<u16> {
        self.0.get_or_insert_with(default_stops)
    }

    /// Returns a value with the default stops, every eight columns. If the stops were ever changed, the result is still `Some`,
    /// so that writing it also resets a real terminal.
    pub(crate) fn with_default_stops(&self) -> Self {
        Self(self.0.as_ref().map(|_| default_stops()))
    }

    /// The first stop to the right of `col`. It might lie beyond the edge of the screen.
    pub(crate) fn next_stop(&self, col: u16) -> u16 {
        match &self.0 {
            Some(stops) => stops.range(col + 1..).next().copied().unwrap_or(COLS_MAX),
            None => (col / DEFAULT_SPACING + 1) * DEFAULT_SPACING,
        }
    }

    /// The nearest stop to the left of `col`, or 0 if there is none.
    pub(crate) fn previous_stop(&self, col: u16) -> u16 {
        match &self.0 {
            Some(stops) => stops.range(..col).next_back().copied().unwrap_or(0),
            None => col.saturating_sub(1) / DEFAULT_SPACING * DEFAULT_SPACING,
        }
    }

    /// Writes the escape sequences that set these stops in a real terminal of `cols` columns. The sequences move the cursor.
    pub(crate) fn write(&self, cols: u16, out: &mut Vec<u8>) {
        let Some(stops) = &self.0 else { return };
        // Clear all stops. Then move to the column of each stop (`CSI n G`) and set a stop there (`ESC H`).
        out.extend_from_slice(b"\x1b[3g");
        for stop in stops.range(..cols) {
            write!(out, "\x1b[{}G\x1bH", stop + 1).ok();
        }
    }
}
