//! A bounded buffer of the rows that have scrolled off the main screen.

use std::collections::VecDeque;

use crate::row::Row;

/// The most rows kept; tmux keeps as many.
pub(crate) const ROWS_MAX: usize = 2000;

/// The memory limit. It is small because a host may run thousands of emulators, one for each runner.
const BYTES_MAX: usize = 512 * 1024;

/// The limit for [`Scrollback::formatted`]. Its result and the first 512 KiB of a screen snapshot must fit one 1 MiB frame of the
/// protocol.
const FORMATTED_BYTES_MAX: usize = 384 * 1024;

/// The rows that have scrolled off, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Scrollback {
    rows: VecDeque<Row>,
    bytes: usize,
    /// How many of the newest rows were added since the screen was cleared: a larger window shows them again.
    recent: usize,
}

impl Scrollback {
    /// Stores a row and returns an empty one. When the buffer is full, that is the oldest row reused, so that heavy output
    /// allocates nothing.
    #[inline]
    pub(crate) fn push(&mut self, mut row: Row) -> Row {
        row.compact();
        self.bytes += row.bytes();
        self.rows.push_back(row);
        let mut spare = Row::default();
        while (self.rows.len() > ROWS_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.rows.pop_front()
        {
            self.bytes -= oldest.bytes();
            spare = oldest;
        }
        self.recent = self.rows.len().min(self.recent + 1);
        spare.clear();
        spare
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The screen was cleared: these rows never return to it, and the last line has ended.
    pub(crate) fn seal(&mut self) {
        self.recent = 0;
        self.end_line();
    }

    /// Records that the newest row does not continue at the top of the screen.
    pub(crate) fn end_line(&mut self) {
        if let Some(newest) = self.rows.back_mut() {
            newest.wrapped = false;
        }
    }

    /// Takes out the rows that may return to the screen.
    pub(crate) fn take_recent(&mut self) -> VecDeque<Row> {
        let recent = self.rows.split_off(self.rows.len() - std::mem::take(&mut self.recent));
        self.bytes -= recent.iter().map(Row::bytes).sum::<usize>();
        recent
    }

    /// The rows as text with escape sequences for their attributes. Wrapped rows are joined, so the terminal wraps them at its
    /// own width.
    pub(crate) fn formatted(&self) -> Vec<u8> {
        let (mut out, mut starts) = (Vec::new(), Vec::new());
        for row in &self.rows {
            starts.push(out.len());
            row.write(None, &mut out);
            if !row.wrapped {
                out.extend_from_slice(b"\r\n");
            }
        }
        let first = starts.into_iter().find(|start| out.len() - start <= FORMATTED_BYTES_MAX);
        out.drain(..first.unwrap_or(out.len()));
        out
    }
}
