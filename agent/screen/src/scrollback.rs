//! A bounded buffer of the rows that have scrolled off the top of a terminal emulator's main screen (as opposed to the alternate
//! screen, which full-screen programs use). A row is *wrapped* if its line was too long and continues in the next row.

use std::collections::VecDeque;

use crate::row::Row;

/// The maximum number of rows, which is the same as tmux's default.
pub(crate) const ROWS_MAX: usize = 2000;

/// The memory limit. It is small because a host might run thousands of commands, each with its own terminal emulator.
const BYTES_MAX: usize = 512 * 1024;

/// The size limit for the result of [`Scrollback::formatted`]. That result is sent to a client together with a snapshot of the
/// screen, which takes up to 512 KiB. Both must fit into one protocol frame of 1 MiB.
const FORMATTED_BYTES_MAX: usize = 384 * 1024;

/// The rows that have scrolled off, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Scrollback {
    rows: VecDeque<Row>,
    memory_bytes: usize,
    /// How many of the newest rows were added since the screen was last cleared. Only these rows can return to the screen when
    /// the window grows.
    recent_count: usize,
}

impl Scrollback {
    /// Stores a row and returns an empty row for the caller to use. When the buffer is full, the oldest row is cleared and
    /// returned, so that heavy output allocates nothing.
    #[inline]
    pub(crate) fn push(&mut self, mut row: Row) -> Row {
        row.compact();
        self.memory_bytes += row.memory_bytes();
        self.rows.push_back(row);
        let mut spare = Row::default();
        while (self.rows.len() > ROWS_MAX || self.memory_bytes > BYTES_MAX)
            && let Some(oldest) = self.rows.pop_front()
        {
            self.memory_bytes -= oldest.memory_bytes();
            spare = oldest;
        }
        self.recent_count = self.rows.len().min(self.recent_count + 1);
        spare.clear();
        spare
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Records that the screen was cleared. The rows stored so far will never return to the screen. If the newest one was
    /// wrapped, the rest of its line is gone.
    pub(crate) fn on_screen_cleared(&mut self) {
        self.recent_count = 0;
        self.end_line();
    }

    /// Records that the newest row does not continue at the top of the screen.
    pub(crate) fn end_line(&mut self) {
        if let Some(newest) = self.rows.back_mut() {
            newest.wrapped = false;
        }
    }

    /// Removes and returns the rows that were added since the screen was last cleared.
    pub(crate) fn take_recent(&mut self) -> VecDeque<Row> {
        let recent = self.rows.split_off(self.rows.len() - std::mem::take(&mut self.recent_count));
        self.memory_bytes -= recent.iter().map(Row::memory_bytes).sum::<usize>();
        recent
    }

    /// The rows as text with escape sequences for their attributes. Wrapped rows are joined, so the terminal wraps them at its
    /// own width. The oldest rows are left out if the result would exceed [`FORMATTED_BYTES_MAX`].
    pub(crate) fn formatted(&self) -> Vec<u8> {
        let (mut out, mut row_offsets) = (Vec::new(), Vec::new());
        for row in &self.rows {
            row_offsets.push(out.len());
            let start_column = None;
            row.write(start_column, &mut out);
            if !row.wrapped {
                out.extend_from_slice(b"\r\n");
            }
        }
        let keep_from = row_offsets.into_iter().find(|offset| out.len() - offset <= FORMATTED_BYTES_MAX);
        out.drain(..keep_from.unwrap_or(out.len()));
        out
    }
}
