//! Computes the bytes that `stratavore attach` writes to the user's terminal. Its inputs are snapshots (full pictures of the runner's
//! screen), the runner's output, and overlays that cover the last rows. It does no I/O.
//!
//! A terminal emulator, the mirror, keeps a copy of the runner's screen. If the user's window has the same size, the output is passed
//! through, and the mirror is needed only to restore the rows under an overlay and to undo modes on detach. The user who types is
//! called the driver. The sizes always match for the driver, because the runner's terminal follows their window. For an observer with
//! another window size, the visible part is painted from the mirror.

use stratavore_screen::{DEFAULT_SIZE, ERASE, Position, Screen, Size};

use super::queries::QueryFilter;
use super::raw::{self, TerminalState};

/// Output is fed to the mirror in pieces of this size, so that one piece cannot overflow the mirror's scrollback.
const FEED_BYTES: usize = 1024;

/// While painting, lines that scroll off the screen are buffered until the next frame. This much of them forces a frame.
const SCROLLED_BYTES_MAX: usize = 256 * 1024;

/// The state of the user's terminal during an attachment.
#[derive(Debug)]
pub(crate) struct Display {
    mirror: Screen,
    /// Removes terminal queries, such as the one for the cursor position, from output that is passed through.
    filter: QueryFilter,
    /// The size of the user's window, if it is known.
    window: Option<Size>,
    is_driver: bool,
    /// The first snapshot has been drawn.
    drawn: bool,
    /// Set while the screen is painted from the mirror; `None` while output is passed through.
    viewport: Option<Viewport>,
    /// The text over the last rows: `notice` if there is one, and otherwise `question`.
    overlay: String,
    notice: String,
    question: String,
    /// The overlay is currently drawn on top of output that was passed through.
    covered: bool,
    /// The window was resized, and the terminal may have rewrapped its lines differently from the mirror.
    may_differ_from_mirror: bool,
    /// Queries for the terminal. They are held back while the output is in the middle of an escape sequence or a character.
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
    scrolled: Vec<u8>,
    /// Whether the terminal shows the current state of the mirror and the overlay.
    painted: bool,
}

impl Display {
    pub(crate) fn new() -> Self {
        Self {
            mirror: Screen::new(DEFAULT_SIZE),
            filter: QueryFilter::default(),
            window: None,
            is_driver: false,
            drawn: false,
            viewport: None,
            overlay: String::new(),
            notice: String::new(),
            question: String::new(),
            covered: false,
            may_differ_from_mirror: false,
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
    pub(crate) fn size(&self) -> Option<Size> {
        self.drawn.then(|| self.mirror.size())
    }

    /// Whether the cursor is in the last row, which an overlay would cover.
    pub(crate) fn is_on_last_row(&self) -> bool {
        self.mirror.cursor().row + 1 == self.mirror.size().rows
    }

    /// Sets the size of the user's window, and whether this user is the driver.
    pub(crate) fn fit(&mut self, window: Option<Size>, is_driver: bool) {
        let resized = std::mem::replace(&mut self.window, window) != window;
        self.is_driver = is_driver;
        if !self.drawn {
            return;
        }
        self.may_differ_from_mirror |= resized;
        if let Some(window) = window.filter(|_| is_driver) {
            self.mirror.resize(window);
        }
        let had_viewport = self.viewport.is_some();
        self.choose_mode(self.mirror.size());
        if self.viewport.is_none() && (had_viewport || (resized && self.covered)) {
            self.redraw();
        }
    }

    /// Decides whether a runner's screen of this size is passed through or painted.
    fn choose_mode(&mut self, size: Size) {
        self.write_scrolled();
        if self.is_driver || self.window.is_none_or(|window| window == size) {
            self.viewport = None;
            return;
        }
        if self.viewport.is_none() {
            // Painting begins, so undo the modes that the output has set while it was passed through.
            self.out.extend(self.mirror.undo());
            self.out.extend(raw::reset_modes());
            self.mirror.clear_scrollback();
            self.covered = false;
        }
        self.viewport.get_or_insert_default().painted = false;
    }

    /// Draws a snapshot. Further pieces of a large one go to [`Self::output`]. Before the first snapshot, the terminal's current content
    /// and then `scrollback` are moved into the terminal's scrollback.
    pub(crate) fn snapshot(&mut self, data: &[u8], size: Size, scrollback: &[u8]) {
        if !std::mem::replace(&mut self.drawn, true) {
            self.scroll_away(scrollback);
        }
        self.choose_mode(size);
        self.mirror.resize(size);
        self.mirror.clear_scrollback();
        (self.filter, self.covered, self.may_differ_from_mirror) = (QueryFilter::default(), false, false);
        self.output(data);
        // The window has changed while the snapshot was in flight.
        if let Some(window) = self.window.filter(|window| self.is_driver && *window != size) {
            self.mirror.resize(window);
            self.may_differ_from_mirror = true;
        }
    }

    /// Marks skipped output: writes `text` below the output so far, and scrolls both into the scrollback before the next snapshot
    /// replaces the screen. The alternate screen has no scrollback, so it needs no mark.
    pub(crate) fn mark_gap(&mut self, text: &str) {
        if !self.mirror.is_alternate() {
            let row = self.mirror.cursor().row + 1;
            let away = "\n".repeat(self.mirror.size().rows.into());
            // Reset origin mode, scroll region, character set and colours. Then erase everything below the cursor's row, write `text`
            // in reverse video, and scroll it off the screen with the newlines in `away`.
            let line =
                format!("\x1b[?6l\x1b[r\x1b(B\x0f\x1b[m\x1b[{row}H\n\x1b[J\x1b[7m {text} \x1b[m\r{away}");
            self.output(line.as_bytes());
        }
    }

    /// Processes output of the runner.
    pub(crate) fn output(&mut self, data: &[u8]) {
        let Some(viewport) = &mut self.viewport else {
            self.uncover();
            self.mirror.feed(data);
            return self.filter.push(data, &mut self.out);
        };
        viewport.painted = false;
        for piece in data.chunks(FEED_BYTES) {
            self.mirror.feed(piece);
            viewport.scrolled.extend(self.mirror.scrollback());
            self.mirror.clear_scrollback();
        }
        if viewport.scrolled.len() > SCROLLED_BYTES_MAX {
            self.paint();
        }
    }

    /// Queues a query for the user's terminal.
    pub(crate) fn queue_query(&mut self, query: &[u8]) {
        self.queries.extend_from_slice(query);
    }

    /// Shows a notice in the last row, in place of the previous one. An empty text removes it.
    pub(crate) fn set_notice(&mut self, text: &str) {
        self.notice = text.replace('\n', " ");
        self.update_overlay();
    }

    /// Shows an agent's question in the last rows whenever there is no notice.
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
        self.uncover();
        self.overlay = text;
        if let Some(viewport) = &mut self.viewport {
            viewport.painted = false;
        }
        self.paint();
    }

    /// Whether [`Self::paint`] has something to do.
    pub(crate) fn is_stale(&self) -> bool {
        match &self.viewport {
            Some(viewport) => !viewport.painted,
            None => self.drawn && !self.overlay.is_empty() && !self.covered && !self.mirror.is_mid_sequence(),
        }
    }

    /// Paints the viewport, or draws the overlay again after it was removed to let output pass.
    pub(crate) fn paint(&mut self) {
        if !self.is_stale() {
            return;
        }
        self.write_scrolled();
        if let (Some(Viewport { corner, painted, .. }), Some(window)) = (&mut self.viewport, self.window) {
            let (cursor, size) = (self.mirror.cursor(), self.mirror.size());
            corner.row = scroll_to_cursor(corner.row, cursor.row, window.rows, size.rows);
            corner.col = scroll_to_cursor(corner.col, cursor.col, window.cols, size.cols);
            *painted = true;
            return self.out.extend(self.mirror.part(*corner, window, &self.overlay));
        }
        if self.may_differ_from_mirror {
            self.redraw();
        }
        self.out.extend(self.mirror.last_rows(self.overlay.lines().count(), &self.overlay));
        self.covered = true;
    }

    /// The modes that the runner's program has set in the user's terminal, which a detach must undo.
    pub(crate) fn terminal_state(&self) -> TerminalState {
        match self.viewport {
            Some(_) => TerminalState::default(),
            None => TerminalState {
                alternate: self.mirror.is_alternate(),
                origin: self.mirror.is_origin_mode(),
                undo: self.mirror.undo(),
            },
        }
    }

    /// Removes the overlay by redrawing the rows under it.
    fn uncover(&mut self) {
        if std::mem::take(&mut self.covered) {
            self.out.extend(self.mirror.last_rows(self.overlay.lines().count(), ""));
        }
    }

    /// Draws the whole screen again from the mirror.
    fn redraw(&mut self) {
        (self.filter, self.covered, self.may_differ_from_mirror) = (QueryFilter::default(), false, false);
        self.filter.push(&self.mirror.snapshot(), &mut self.out);
    }

    /// Writes the lines that have scrolled off the runner's screen into the terminal's scrollback.
    fn write_scrolled(&mut self) {
        let lines = self.viewport.as_mut().map(|viewport| std::mem::take(&mut viewport.scrolled));
        if let Some(lines) = lines.filter(|lines| !lines.is_empty()) {
            // Begin synchronized output to avoid flicker. The next paint or snapshot ends it.
            self.out.extend_from_slice(b"\x1b[?2026h");
            self.out.extend_from_slice(ERASE);
            self.scroll_away(&lines);
        }
    }

    /// Prints lines, and scrolls them off the screen with everything above them.
    fn scroll_away(&mut self, lines: &[u8]) {
        self.out.extend_from_slice(lines);
        let ends_mid_line = lines.last().is_some_and(|last| *last != b'\n');
        let rows = self.window.map_or(0, |window| window.rows - 1) + u16::from(ends_mid_line);
        self.out.extend(b"\r\n".repeat(rows.into()));
    }
}

/// Scrolls along one axis. Returns the new start of a window of `length` cells, moved as little as possible from `begin` so that it
/// contains the `cursor` and stays within `total` cells.
fn scroll_to_cursor(begin: u16, cursor: u16, length: u16, total: u16) -> u16 {
    begin.clamp((cursor + 1).saturating_sub(length), cursor).min(total.saturating_sub(length))
}

#[cfg(test)]
mod tests;
