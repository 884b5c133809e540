//! A terminal emulator whose whole state can be replayed on another terminal: text with all its attributes, scrollback, cursor
//! and modes. Each runner has one emulator, in its shim. `stratavore attach` keeps another emulator, which mirrors the user's
//! terminal.
//!
//! A program's output passes through these modules. The output can contain *queries*: escape sequences that ask the terminal
//! something, such as where the cursor is. `answer` replies to them.
//!
//! ```text
//! output -> scan -> interpret, edit -> grid (rows, scrollback), modes -> snapshot
//!                       `-> answer
//! ```
//!
//! Where real terminals differ, for example at the right margin, the emulator follows tmux, against which it is tested.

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
    hidden_main_screen: Option<(Grid, Position)>,
    cursor: Position,
    /// Whether the program has set the cursor's column explicitly, and printed nothing since. A snapshot keeps such a column even
    /// on a terminal that draws the preceding characters wider or narrower.
    is_column_explicit: bool,
    /// The colours and attributes for the text that is printed next.
    pen: Pen,
    /// The last printed character, which the REP sequence repeats.
    last_printed: Option<char>,
    modes: Modes,
    scanner: Scanner,
    replies: Vec<Reply>,
    panic_count: u64,
}

/// What a screen shows, without attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScreenText {
    /// The text of each row, without trailing blanks.
    pub rows: Vec<String>,
    pub cursor: Position,
    pub cursor_hidden: bool,
    /// Whether the alternate screen is shown.
    pub alternate: bool,
    pub title: String,
}

impl Screen {
    /// A blank screen.
    #[must_use]
    pub fn new(size: Size) -> Self {
        Self {
            grid: Grid::new(size.clamp_to_bounds()),
            hidden_main_screen: None,
            cursor: Position::default(),
            is_column_explicit: true,
            pen: Pen::PLAIN,
            last_printed: None,
            modes: Modes::default(),
            scanner: Scanner::default(),
            replies: Vec::new(),
            panic_count: 0,
        }
    }

    /// The screen's size in cells.
    #[must_use]
    pub const fn size(&self) -> Size {
        self.grid.size
    }

    /// The cell that the cursor is on.
    #[must_use]
    pub fn cursor(&self) -> Position {
        self.cursor.clamp_to(self.size())
    }

    /// Whether the alternate screen is shown.
    #[must_use]
    pub const fn is_alternate(&self) -> bool {
        self.hidden_main_screen.is_some()
    }

    /// Whether row numbers count from the top of the scroll region instead of the top of the screen.
    #[must_use]
    pub fn is_origin_mode(&self) -> bool {
        self.modes.is_private_set(ORIGIN)
    }

    /// Whether the output so far ends inside a character or an escape sequence. A caller that relays the output must not insert
    /// other bytes at such a point.
    #[must_use]
    pub fn is_mid_sequence(&self) -> bool {
        !self.scanner.is_between_tokens()
    }

    /// Draws a chunk of output.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.run_catching_panics(self.size(), |screen| {
            let mut scanner = std::mem::take(&mut screen.scanner);
            scanner.scan(bytes, |token| screen.apply_token(token));
            screen.scanner = scanner;
        });
    }

    /// The replies to the program's queries since the last call, in order.
    pub fn take_replies(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }

    /// How many times the emulator has panicked. Each panic blanks the screen.
    #[must_use]
    pub const fn panic_count(&self) -> u64 {
        self.panic_count
    }

    /// Changes the size. The main screen's lines are rewrapped; the alternate screen is cropped, since its program redraws.
    pub fn resize(&mut self, size: Size) {
        let size = size.clamp_to_bounds();
        if size == self.size() {
            return;
        }
        self.run_catching_panics(size, |screen| {
            let (main, cursor) = match &mut screen.hidden_main_screen {
                Some((main, cursor)) => {
                    screen.cursor = screen.grid.crop(size, screen.cursor);
                    (main, cursor)
                }
                None => (&mut screen.grid, &mut screen.cursor),
            };
            let old_cursor = std::mem::replace(cursor, reflow::resize(main, size, *cursor));
            // A program can save the cursor and restore it later. Index 0 is the saved cursor of the main screen, and index 1
            // that of the alternate screen.
            for (index, saved) in screen.modes.saved.iter_mut().enumerate() {
                let moves_with_cursor = index == 0 && saved.position == old_cursor;
                saved.position = if moves_with_cursor { *cursor } else { saved.position.clamp_to(size) };
            }
            // Reset the scroll region to the whole screen.
            screen.modes.region = None;
        });
    }

    /// The visible text and cursor.
    #[must_use]
    pub fn text(&self) -> ScreenText {
        ScreenText {
            rows: self.grid.rows.iter().map(|row| row.text().trim_end().to_owned()).collect(),
            cursor: self.cursor(),
            cursor_hidden: !self.modes.is_private_set(CURSOR_VISIBLE),
            alternate: self.is_alternate(),
            title: self.modes.title.clone(),
        }
    }

    /// The lines that have scrolled off the main screen, oldest first, as output for a terminal of any width. Each line ends with
    /// CR LF, except a last line that continues at the top of the screen.
    #[must_use]
    pub fn scrollback(&self) -> Vec<u8> {
        self.hidden_main_screen.as_ref().map_or(&self.grid, |(main, _)| main).scrollback.formatted()
    }

    /// Empties the scrollback.
    pub fn clear_scrollback(&mut self) {
        self.hidden_main_screen.as_mut().map_or(&mut self.grid, |(main, _)| main).scrollback.clear();
    }

    /// Runs `change`, and blanks the screen if it panics. The panic must not propagate: it would crash the shim, and the runner
    /// would die with it.
    fn run_catching_panics(&mut self, size: Size, change: impl FnOnce(&mut Self)) {
        if catch_unwind(AssertUnwindSafe(|| change(self))).is_err() {
            let mut modes = std::mem::take(&mut self.modes);
            modes.soft_reset();
            *self = Self { modes, panic_count: self.panic_count + 1, ..Self::new(size) };
        }
    }
}

#[cfg(test)]
mod tests;
