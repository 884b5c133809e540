//! A terminal emulator whose whole state can be replayed on another terminal: text with all its attributes, scrollback, cursor
//! and modes. The shim (the process that owns a runner's terminal) keeps one emulator for its runner, and `stratavore attach`
//! keeps one that mirrors the person's terminal.
//!
//! ```text
//! output -> scan -> interpret, edit -> grid (rows, scrollback), modes -> snapshot
//!                       `-> answer
//! ```
//!
//! Where terminals disagree, as at the right margin, the emulator follows tmux, against which it is tested.

mod answer;
mod csi;
mod edit;
mod grid;
mod interpret;
mod modes;
mod palette;
mod pen;
mod reflow;
mod row;
mod scan;
mod scrollback;
mod size;
mod snapshot;
mod tabs;

use std::panic::{AssertUnwindSafe, catch_unwind};

use grid::Grid;
use modes::{CURSOR_VISIBLE, Modes, ORIGIN};
use pen::Pen;
use scan::Scanner;

pub use answer::Reply;
pub use size::{DEFAULT_SIZE, Position, Size};
pub use snapshot::ERASE;

/// An emulated terminal. Feed it a program's output, and take snapshots that redraw it on a real terminal.
#[derive(Debug)]
pub struct Screen {
    /// The screen that is shown, main or alternate.
    grid: Grid,
    /// The main screen and its cursor, while the alternate one is shown.
    hidden: Option<(Grid, Position)>,
    cursor: Position,
    /// The program has set the cursor's column explicitly, and printed nothing since.
    placed: bool,
    pen: Pen,
    /// The last printed character, which the REP sequence repeats.
    last: Option<char>,
    modes: Modes,
    scanner: Scanner,
    replies: Vec<Reply>,
    failures: u64,
}

/// What a screen shows, without attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text {
    /// Without trailing blanks.
    pub rows: Vec<String>,
    pub cursor: Position,
    pub cursor_hidden: bool,
    pub alternate: bool,
    pub title: String,
}

impl Screen {
    /// A blank screen.
    #[must_use]
    pub fn new(size: Size) -> Self {
        Self {
            grid: Grid::new(size.bounded()),
            hidden: None,
            cursor: Position::default(),
            placed: true,
            pen: Pen::PLAIN,
            last: None,
            modes: Modes::default(),
            scanner: Scanner::default(),
            replies: Vec::new(),
            failures: 0,
        }
    }

    /// Its size in cells.
    #[must_use]
    pub const fn size(&self) -> Size {
        self.grid.size
    }

    /// The cell that the cursor is on.
    #[must_use]
    pub fn cursor(&self) -> Position {
        self.cursor.within(self.size())
    }

    /// Whether the alternate screen is shown.
    #[must_use]
    pub const fn is_alternate(&self) -> bool {
        self.hidden.is_some()
    }

    /// Whether rows are counted from the scroll region.
    #[must_use]
    pub fn is_origin_mode(&self) -> bool {
        self.modes.private(ORIGIN)
    }

    /// Whether the output so far ends inside a character or an escape sequence. No other bytes may be inserted at such a point.
    #[must_use]
    pub fn is_mid_sequence(&self) -> bool {
        !self.scanner.is_ground()
    }

    /// Draws a chunk of output.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.guarded(self.size(), |screen| {
            let mut scanner = std::mem::take(&mut screen.scanner);
            scanner.scan(bytes, |token| screen.token(token));
            screen.scanner = scanner;
        });
    }

    /// The replies to the program's queries since the last call, in order.
    pub fn take_replies(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }

    /// How often a bug of the emulator has blanked the screen.
    #[must_use]
    pub const fn failures(&self) -> u64 {
        self.failures
    }

    /// Changes the size. The main screen's lines are rewrapped; the alternate screen is cropped, since its program redraws.
    pub fn resize(&mut self, size: Size) {
        let size = size.bounded();
        if size == self.size() {
            return;
        }
        self.guarded(size, |screen| {
            let (main, cursor) = match &mut screen.hidden {
                Some((main, cursor)) => {
                    screen.cursor = screen.grid.crop(size, screen.cursor);
                    (main, cursor)
                }
                None => (&mut screen.grid, &mut screen.cursor),
            };
            let before = std::mem::replace(cursor, reflow::resize(main, size, *cursor));
            for (number, saved) in screen.modes.saved.iter_mut().enumerate() {
                let follows = number == 0 && saved.position == before;
                saved.position = if follows { *cursor } else { saved.position.within(size) };
            }
            screen.modes.region = None;
        });
    }

    /// The visible text and cursor.
    #[must_use]
    pub fn text(&self) -> Text {
        Text {
            rows: self.grid.rows.iter().map(|row| row.text().trim_end().to_owned()).collect(),
            cursor: self.cursor(),
            cursor_hidden: !self.modes.private(CURSOR_VISIBLE),
            alternate: self.is_alternate(),
            title: self.modes.title.clone(),
        }
    }

    /// The lines that have scrolled off the main screen, oldest first, for a terminal of any width. The last one lacks its CR LF when it
    /// continues at the top of the screen.
    #[must_use]
    pub fn scrollback(&self) -> Vec<u8> {
        self.hidden.as_ref().map_or(&self.grid, |(main, _)| main).scrollback.formatted()
    }

    /// Empties the scrollback.
    pub fn clear_scrollback(&mut self) {
        self.hidden.as_mut().map_or(&mut self.grid, |(main, _)| main).scrollback.clear();
    }

    /// Runs `change`, and blanks the screen if it panics. A runner dies with its shim, so a bug that its output triggers must not
    /// propagate.
    fn guarded(&mut self, size: Size, change: impl FnOnce(&mut Self)) {
        if catch_unwind(AssertUnwindSafe(|| change(self))).is_err() {
            let mut modes = std::mem::take(&mut self.modes);
            modes.soft_reset();
            *self = Self { modes, failures: self.failures + 1, ..Self::new(size) };
        }
    }
}

#[cfg(test)]
mod tests;
