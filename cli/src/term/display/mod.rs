//! Computes the bytes that `stratavore attach` writes to the user's terminal. The inputs are a runner's output, snapshots (full
//! pictures of the runner's screen), and an *overlay* (text that covers the last rows). This module does no I/O.
//!
//! A terminal emulator, the *mirror*, keeps a copy of the runner's screen. There are two ways to show that screen:
//!
//! - *Pass-through*: if the user's window has the same size as the runner's screen, the output is forwarded to the terminal. The
//!   mirror is needed only to restore the rows under an overlay, and to undo the runner's terminal settings on detach.
//! - *Painting*: if the sizes differ, the part of the screen that fits in the window (the *viewport*) is drawn from the mirror.
//!
//! The driver always gets pass-through, because the runner's terminal is resized to match the driver's window.

use stratavore_screen::{DEFAULT_SIZE, ERASE, Position, Screen, Size};

use super::queries::QueryFilter;
use super::raw::{self, TerminalState};

/// Output is fed to the mirror in pieces of this size, so that one piece cannot overflow the mirror's scrollback.
const FEED_CHUNK_BYTES: usize = 1024;

/// While painting, lines that scroll off the screen are buffered until the next call of [`Display::paint`]. If the buffer exceeds
/// this size, the viewport is painted at once.
const SCROLLED_BYTES_MAX: usize = 256 * 1024;

/// The state of the user's terminal while it is attached to a runner.
#[derive(Debug)]
pub(crate) struct Display {
    mirror: Screen,
    /// Removes terminal queries, such as a request for the cursor position, from output that is passed through. The runner's host
    /// answers such queries itself, or sends them to the driver separately (see [`Self::queue_query`]).
    filter: QueryFilter,
    /// The size of the user's window, if it is known.
    window: Option<Size>,
    is_driver: bool,
    /// Whether the first snapshot has arrived.
    has_snapshot: bool,
    /// Set while the screen is painted from the mirror; `None` while output is passed through.
    viewport: Option<Viewport>,
    /// The text over the last rows: `notice` if there is one, and otherwise `question`.
    overlay: String,
    /// A one-line message from `stratavore attach` itself, or an empty string.
    notice: String,
    /// A question that the coding agent in the runner asks the user, or an empty string.
    question: String,
    /// Whether the overlay is currently drawn on top of output that was passed through.
    is_overlay_drawn: bool,
    /// Set when the window is resized, because the terminal might then have rewrapped its lines differently from the mirror.
    might_differ_from_mirror: bool,
    /// The queries from [`Self::queue_query`]. They are held back while the runner's output is in the middle of an escape
    /// sequence or a UTF-8 character.
    queries: Vec<u8>,
    /// The bytes that wait for [`Self::take_output`].
    out: Vec<u8>,
}

/// The part of the runner's screen that is painted.
#[derive(Debug, Default)]
struct Viewport {
    /// The position on the runner's screen that appears in the window's top left corner.
    corner: Position,
    /// Lines waiting to be written to the terminal's scrollback.
    scrolled_lines: Vec<u8>,
    /// Whether the terminal shows the current state of the mirror and the overlay.
    is_up_to_date: bool,
}

impl Display {
    pub(crate) fn new() -> Self {
        Self {
            mirror: Screen::new(DEFAULT_SIZE),
            filter: QueryFilter::default(),
            window: None,
            is_driver: false,
            has_snapshot: false,
            viewport: None,
            overlay: String::new(),
            notice: String::new(),
            question: String::new(),
            is_overlay_drawn: false,
            might_differ_from_mirror: false,
            queries: Vec::new(),
            out: Vec::new(),
        }
    }

    /// Takes the bytes that must be written to the terminal now.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        if !self.mirror.is_mid_sequence() {
            self.out.append(&mut self.queries);
        }
        std::mem::take(&mut self.out)
    }

    /// The size of the runner's screen, once it is known.
    pub(crate) fn runner_screen_size(&self) -> Option<Size> {
        self.has_snapshot.then(|| self.mirror.size())
    }

    /// Whether the cursor is in the last row, which an overlay would cover.
    pub(crate) fn is_cursor_on_last_row(&self) -> bool {
        self.mirror.cursor().row + 1 == self.mirror.size().rows
    }

    /// Sets the size of the user's window, and whether this user is the driver.
    pub(crate) fn set_window(&mut self, window: Option<Size>, is_driver: bool) {
        let resized = std::mem::replace(&mut self.window, window) != window;
        self.is_driver = is_driver;
        if !self.has_snapshot {
            return;
        }
        self.might_differ_from_mirror |= resized;
        if let Some(window) = window.filter(|_| is_driver) {
            self.mirror.resize(window);
        }
        let had_viewport = self.viewport.is_some();
        self.choose_pass_through_or_painting(self.mirror.size());
        if self.viewport.is_none() && (had_viewport || (resized && self.is_overlay_drawn)) {
            self.redraw();
        }
    }

    /// Chooses between pass-through and painting. `size` is the size of the runner's screen.
    fn choose_pass_through_or_painting(&mut self, size: Size) {
        self.flush_scrolled_lines();
        if self.is_driver || self.window.is_none_or(|window| window == size) {
            self.viewport = None;
            return;
        }
        if self.viewport.is_none() {
            // Painting begins, so undo the terminal settings that the runner made during pass-through.
            self.out.extend(self.mirror.undo_settings());
            self.out.extend(raw::mode_reset_sequence());
            self.mirror.clear_scrollback();
            self.is_overlay_drawn = false;
        }
        self.viewport.get_or_insert_default().is_up_to_date = false;
    }

    /// Draws a snapshot. If a snapshot arrives in several pieces, `data` is the first piece, and the caller passes the others to
    /// [`Self::feed_output`].
    ///
    /// `scrollback` holds the lines that have scrolled off the runner's screen. Before the first snapshot is drawn, the
    /// terminal's current content and then these lines are moved into the terminal's own scrollback. For later snapshots,
    /// `scrollback` is ignored.
    pub(crate) fn apply_snapshot(&mut self, data: &[u8], size: Size, scrollback: &[u8]) {
        if !std::mem::replace(&mut self.has_snapshot, true) {
            self.push_into_scrollback(scrollback);
        }
        self.choose_pass_through_or_painting(size);
        self.mirror.resize(size);
        self.mirror.clear_scrollback();
        (self.filter, self.is_overlay_drawn, self.might_differ_from_mirror) =
            (QueryFilter::default(), false, false);
        self.feed_output(data);
        // If the driver's window was resized after the snapshot was taken, the mirror must follow the window.
        if let Some(window) = self.window.filter(|window| self.is_driver && *window != size) {
            self.mirror.resize(window);
            self.might_differ_from_mirror = true;
        }
    }

    /// Shows the user that some of the runner's output was skipped. Writes `text` below the output so far, and scrolls both into
    /// the scrollback, so that the next snapshot does not overwrite them. Does nothing on the alternate screen, which has no
    /// scrollback.
    pub(crate) fn mark_gap(&mut self, text: &str) {
        if !self.mirror.is_alternate() {
            let row = self.mirror.cursor().row + 1;
            let newlines = "\n".repeat(self.mirror.size().rows.into());
            // Reset origin mode, scroll region, character set and colours. Then erase everything below the cursor's row, write
            // `text` in reverse video, and scroll it off the screen with `newlines`.
            let line =
                format!("\x1b[?6l\x1b[r\x1b(B\x0f\x1b[m\x1b[{row}H\n\x1b[J\x1b[7m {text} \x1b[m\r{newlines}");
            self.feed_output(line.as_bytes());
        }
    }

    /// Processes output of the runner.
    pub(crate) fn feed_output(&mut self, data: &[u8]) {
        let Some(viewport) = &mut self.viewport else {
            self.erase_overlay();
            self.mirror.feed(data);
            return self.filter.push(data, &mut self.out);
        };
        viewport.is_up_to_date = false;
        for piece in data.chunks(FEED_CHUNK_BYTES) {
            self.mirror.feed(piece);
            viewport.scrolled_lines.extend(self.mirror.scrollback());
            self.mirror.clear_scrollback();
        }
        if viewport.scrolled_lines.len() > SCROLLED_BYTES_MAX {
            self.paint();
        }
    }

    /// Queues a terminal query that the runner's host wants the user's terminal to answer.
    pub(crate) fn queue_query(&mut self, query: &[u8]) {
        self.queries.extend_from_slice(query);
    }

    /// Shows a notice in the last row, in place of the previous one. An empty text removes it.
    pub(crate) fn set_notice(&mut self, text: &str) {
        self.notice = text.replace('\n', " ");
        self.update_overlay();
    }

    /// Shows a coding agent's question in the last rows whenever there is no notice.
    pub(crate) fn set_question(&mut self, lines: &str) {
        lines.clone_into(&mut self.question);
        self.update_overlay();
    }

    pub(crate) fn has_question(&self) -> bool {
        !self.question.is_empty()
    }

    fn update_overlay(&mut self) {
        let text = if self.notice.is_empty() { &self.question } else { &self.notice }.clone();
        if self.overlay == text {
            return;
        }
        self.erase_overlay();
        self.overlay = text;
        if let Some(viewport) = &mut self.viewport {
            viewport.is_up_to_date = false;
        }
        self.paint();
    }

    /// Whether [`Self::paint`] has something to do.
    pub(crate) fn needs_paint(&self) -> bool {
        match &self.viewport {
            Some(viewport) => !viewport.is_up_to_date,
            None => {
                self.has_snapshot
                    && !self.overlay.is_empty()
                    && !self.is_overlay_drawn
                    && !self.mirror.is_mid_sequence()
            }
        }
    }

    /// Paints the viewport, if there is one. During pass-through, draws only the overlay. [`Self::feed_output`] erases the
    /// overlay before it forwards output, so the overlay must be drawn again afterwards.
    pub(crate) fn paint(&mut self) {
        if !self.needs_paint() {
            return;
        }
        self.flush_scrolled_lines();
        if let (Some(Viewport { corner, is_up_to_date, .. }), Some(window)) =
            (&mut self.viewport, self.window)
        {
            let (cursor, size) = (self.mirror.cursor(), self.mirror.size());
            corner.row = scroll_to_cursor(corner.row, cursor.row, window.rows, size.rows);
            corner.col = scroll_to_cursor(corner.col, cursor.col, window.cols, size.cols);
            *is_up_to_date = true;
            return self.out.extend(self.mirror.draw_rectangle(*corner, window, &self.overlay));
        }
        if self.might_differ_from_mirror {
            self.redraw();
        }
        self.out.extend(self.mirror.draw_last_rows(self.overlay.lines().count(), &self.overlay));
        self.is_overlay_drawn = true;
    }

    /// The settings that the runner has made in the user's terminal. They must be undone on detach.
    pub(crate) fn terminal_state(&self) -> TerminalState {
        match self.viewport {
            Some(_) => TerminalState::default(),
            None => TerminalState {
                on_alternate_screen: self.mirror.is_alternate(),
                in_origin_mode: self.mirror.is_origin_mode(),
                undo_sequences: self.mirror.undo_settings(),
            },
        }
    }

    /// Removes the overlay by redrawing the rows under it.
    fn erase_overlay(&mut self) {
        if std::mem::take(&mut self.is_overlay_drawn) {
            self.out.extend(self.mirror.draw_last_rows(self.overlay.lines().count(), ""));
        }
    }

    /// Draws the whole screen again from the mirror.
    fn redraw(&mut self) {
        (self.filter, self.is_overlay_drawn, self.might_differ_from_mirror) =
            (QueryFilter::default(), false, false);
        self.filter.push(&self.mirror.snapshot(), &mut self.out);
    }

    /// Writes the lines that have scrolled off the runner's screen into the terminal's scrollback.
    fn flush_scrolled_lines(&mut self) {
        let lines = self.viewport.as_mut().map(|viewport| std::mem::take(&mut viewport.scrolled_lines));
        if let Some(lines) = lines.filter(|lines| !lines.is_empty()) {
            // Begin synchronized output to avoid flicker. The next painted viewport or snapshot includes the sequence that ends
            // this mode.
            self.out.extend_from_slice(b"\x1b[?2026h");
            self.out.extend_from_slice(ERASE);
            self.push_into_scrollback(&lines);
        }
    }

    /// Prints `lines`, followed by enough newlines to scroll them and everything above them into the terminal's scrollback.
    fn push_into_scrollback(&mut self, lines: &[u8]) {
        self.out.extend_from_slice(lines);
        let ends_mid_line = lines.last().is_some_and(|last| *last != b'\n');
        let rows = self.window.map_or(0, |window| window.rows - 1) + u16::from(ends_mid_line);
        self.out.extend(b"\r\n".repeat(rows.into()));
    }
}

/// Scrolls the viewport along one axis, and returns its new start. The start moves as little as possible, such that the viewport
/// contains `cursor` and stays within the runner's screen.
fn scroll_to_cursor(start: u16, cursor: u16, viewport_length: u16, screen_length: u16) -> u16 {
    start
        .clamp((cursor + 1).saturating_sub(viewport_length), cursor)
        .min(screen_length.saturating_sub(viewport_length))
}

#[cfg(test)]
mod tests;
