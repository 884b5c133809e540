//! The server-side screen: what a terminal would show now, and everything it would have to know to go on from here.
//!
//! `vt100` keeps the cells. In front of it a scanner lets only whole sequences through, translates what the emulator
//! does not know into what it does, latches modes and answers questions. A snapshot is a byte string that brings any
//! xterm-like terminal of the same size into this state.

mod answer;
mod csi;
mod interpret;
mod modes;
mod scan;
mod size;
mod skim;
mod snapshot;

use std::num::NonZeroU16;
use std::panic::{AssertUnwindSafe, catch_unwind};

use stratavore_proto::v1;

use modes::{CURSOR_VISIBLE, Modes};
use scan::Scanner;

pub use size::{DEFAULT_SIZE, Size};

/// Answers waiting to be sent to the program; a program that only asks and never reads gets no more.
const ANSWERS_MAX: usize = 4096;

/// Output that may wait to be drawn: some milliseconds of work, and little beside the rest of a shim.
const UNDRAWN_MAX: usize = 256 * 1024;

/// Kept of the buffer for undrawn output when there is no flood.
const UNDRAWN_KEPT: usize = 4 * 1024;

/// The screen; see the module.
pub struct Screen {
    parser: vt100::Parser,
    /// Output taken, but not drawn yet.
    undrawn: Vec<u8>,
    scanner: Scanner,
    modes: Modes,
    /// Bytes for the emulator, collected over one chunk: it is faster fed in runs.
    run: Vec<u8>,
    answers: Vec<u8>,
    /// How often the emulator failed on its input and was replaced by a blank one.
    failures: u64,
}

impl std::fmt::Debug for Screen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Screen")
            .field("size", &self.size())
            .field("modes", &self.modes)
            .finish_non_exhaustive()
    }
}

impl Screen {
    /// A blank screen.
    #[must_use]
    pub fn new(size: Size) -> Self {
        Self {
            parser: emulator(size),
            undrawn: Vec::new(),
            scanner: Scanner::default(),
            modes: Modes::default(),
            run: Vec::new(),
            answers: Vec::new(),
            failures: 0,
        }
    }

    /// Its size in cells.
    #[must_use]
    pub fn size(&self) -> Size {
        let (rows, cols) = self.parser.screen().size();
        Size { rows: rows.get(), cols: cols.get() }
    }

    /// Takes a chunk of output, to be drawn when there is time for it: in a flood large pieces cost far less, and the
    /// viewers need not wait. True when so much waits that there must be time now. Questions in it are answered when
    /// it is drawn.
    #[must_use]
    pub fn take(&mut self, bytes: &[u8]) -> bool {
        self.undrawn.extend_from_slice(bytes);
        self.undrawn.len() >= UNDRAWN_MAX
    }

    /// Whether output waits to be drawn.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        !self.undrawn.is_empty()
    }

    /// Draws what was taken.
    pub fn catch_up(&mut self) {
        let mut undrawn = std::mem::take(&mut self.undrawn);
        self.feed(&undrawn);
        if undrawn.len() < UNDRAWN_KEPT {
            undrawn.shrink_to(UNDRAWN_KEPT);
        }
        undrawn.clear();
        self.undrawn = undrawn;
    }

    /// Takes a chunk of output and draws it. Never panics: an emulator that fails on a chunk is replaced by a blank one, since the
    /// program behind must not die of what it prints.
    pub fn feed(&mut self, bytes: &[u8]) {
        let rest = self.skim(bytes);
        self.scan(rest);
        self.flush();
    }

    fn scan(&mut self, bytes: &[u8]) {
        let mut scanner = std::mem::take(&mut self.scanner);
        scanner.scan(bytes, |token| self.token(token));
        self.scanner = scanner;
    }

    /// What the program asked for in what was drawn since the last call; goes to its input.
    pub fn take_answers(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.answers)
    }

    /// How often the emulator had to be replaced.
    #[must_use]
    pub const fn failures(&self) -> u64 {
        self.failures
    }

    /// Changes the size; as in xterm the scroll region becomes the whole screen.
    pub fn resize(&mut self, size: Size) {
        if size == self.size() {
            return;
        }
        self.catch_up();
        self.modes.region = None;
        for saved in self.modes.saved.iter_mut().flatten() {
            saved.position.1 = saved.position.1.min(size.cols - 1);
        }
        let resized =
            catch_unwind(AssertUnwindSafe(|| self.parser.set_size(side(size.rows), side(size.cols))));
        if resized.is_err() {
            self.replace(size);
        }
    }

    /// The grid as text, trailing blanks cut.
    #[must_use]
    pub fn text(&mut self) -> v1::GetScreenResponse {
        self.catch_up();
        let screen = self.parser.screen();
        let size = self.size();
        let (row, col) = screen.cursor_position();
        v1::GetScreenResponse {
            rows: screen.rows(0, size.cols).map(|row| row.trim_end().to_owned()).collect(),
            size: Some(size.wire()),
            cursor_row: row.into(),
            cursor_col: col.min(size.cols - 1).into(),
            alternate: screen.alternate_screen(),
            title: self.modes.title.clone(),
            cursor_hidden: !self.modes.private(CURSOR_VISIBLE),
        }
    }

    fn flush(&mut self) {
        if self.run.is_empty() {
            return;
        }
        let run = std::mem::take(&mut self.run);
        let fed = catch_unwind(AssertUnwindSafe(|| self.parser.process(&run)));
        if fed.is_err() {
            self.replace(self.size());
        }
        // Keeps the buffer, but not one that a burst has blown up.
        self.run = run;
        self.run.clear();
        self.run.shrink_to(super::wire::CHUNK_BYTES_MAX);
    }

    fn replace(&mut self, size: Size) {
        self.failures += 1;
        self.parser = emulator(size);
        self.modes.region = None;
    }
}

fn emulator(size: Size) -> vt100::Parser {
    // No scrollback: 2000 lines of it cost 12 MiB in every shim. History comes from the log.
    vt100::Parser::new(side(size.rows), side(size.cols), 0)
}

fn side(value: u16) -> NonZeroU16 {
    NonZeroU16::new(value).unwrap_or(NonZeroU16::MIN)
}

#[cfg(test)]
mod tests;
