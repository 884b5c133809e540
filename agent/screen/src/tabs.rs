//! Tab stops.

use std::collections::BTreeSet;
use std::io::Write;

use crate::size::COLS_MAX;

const EVERY: u16 = 8;

/// The tab stops. `None` until a program changes them, so that an attached terminal keeps its own stops until then.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tabs(Option<BTreeSet<u16>>);

fn default_stops() -> BTreeSet<u16> {
    (EVERY..COLS_MAX).step_by(EVERY.into()).collect()
}

impl Tabs {
    pub(crate) fn stops_mut(&mut self) -> &mut BTreeSet<u16> {
        self.0.get_or_insert_with(default_stops)
    }

    /// A copy with the default stops, every eight columns.
    pub(crate) fn reset(&self) -> Self {
        Self(self.0.as_ref().map(|_| default_stops()))
    }

    /// The next stop; it may lie beyond the screen.
    pub(crate) fn after(&self, col: u16) -> u16 {
        match &self.0 {
            Some(stops) => stops.range(col + 1..).next().copied().unwrap_or(COLS_MAX),
            None => (col / EVERY + 1) * EVERY,
        }
    }

    pub(crate) fn before(&self, col: u16) -> u16 {
        match &self.0 {
            Some(stops) => stops.range(..col).next_back().copied().unwrap_or(0),
            None => col.saturating_sub(1) / EVERY * EVERY,
        }
    }

    /// Writes sequences that set the stops. These sequences move the cursor.
    pub(crate) fn write(&self, cols: u16, out: &mut Vec<u8>) {
        let Some(stops) = &self.0 else { return };
        out.extend_from_slice(b"\x1b[3g");
        for stop in stops.range(..cols) {
            write!(out, "\x1b[{}G\x1bH", stop + 1).ok();
        }
    }
}
