//! Computes the output for a terminal that is lent to a runner. Pure: snapshots, output and notices in, bytes out.
//!
//! An emulator mirrors the runner's screen. While the window has that screen's size the output passes through, and the mirror
//! says what a notice has covered and what a detach must undo. An observer's window of another size is painted from the mirror.

use stratavore_screen::{DEFAULT_SIZE, ERASE, Position, Screen, Size};

use super::queries::QueryFilter;
use super::raw::{self, TerminalState};

/// This many bytes scroll fewer lines than the mirror keeps.
const FEED_BYTES: usize = 1024;

/// Lines that have scrolled off a painted screen wait for the next frame, up to this much.
const SCROLLED_BYTES_MAX: usize = 256 * 1024;

/// See the module.
#[derive(Debug)]
pub(crate) struct Display {
    mirror: Screen,
    filter: QueryFilter,
    window: Option<Size>,
    drives: bool,
    /// The first snapshot has come.
    drawn: bool,
    viewport: Option<Viewport>,
    /// What is drawn over the last rows: `said`, else `question`.
    notice: String,
    said: String,
    question: String,
    /// A notice covers output that has passed through.
    covered: bool,
    /// The terminal has rewrapped its lines, perhaps not as the mirror has.
    drifted: bool,
    /// Queries that wait for the end of a sequence in the output.
    queries: Vec<u8>,
    out: Vec<u8>,
}

/// The part of the runner's screen that is painted.
#[derive(Debug, Default)]
struct Viewport {
    corner: Position,
    /// Lines waiting to be written to the terminal's scrollback.
    scrolled: Vec<u8>,
    painted: bool,
}

impl Display {
    pub(crate) fn new() -> Self {
        Self {
            mirror: Screen::new(DEFAULT_SIZE),
            filter: QueryFilter::default(),
            window: None,
            drives: false,
            drawn: false,
            viewport: None,
            notice: String::new(),
            said: String::new(),
            question: String::new(),
            covered: false,
            drifted: false,
            queries: Vec::new(),
            out: Vec::new(),
        }
    }

    /// What is to be written now.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        if !self.mirror.is_mid_sequence() {
            self.out.append(&mut self.queries);
        }
        std::mem::take(&mut self.out)
    }

    /// The size of the runner's screen, once it is known.
    pub(crate) fn size(&self) -> Option<Size> {
        self.drawn.then(|| self.mirror.size())
    }

    /// Whether a notice would cover the line that is being written.
    pub(crate) fn is_on_last_row(&self) -> bool {
        self.mirror.cursor().row + 1 == self.mirror.size().rows
    }

    /// Takes the window's size, and whether the runner's terminal follows it.
    pub(crate) fn fit(&mut self, window: Option<Size>, drives: bool) {
        let resized = std::mem::replace(&mut self.window, window) != window;
        self.drives = drives;
        if !self.drawn {
            return;
        }
        self.drifted |= resized;
        if let Some(window) = window.filter(|_| drives) {
            self.mirror.resize(window);
        }
        let was_painted = self.viewport.is_some();
        self.choose_way(self.mirror.size());
        if self.viewport.is_none() && (was_painted || (resized && self.covered)) {
            self.redraw();
        }
    }

    /// Whether a screen of this size passes through, or is painted.
    fn choose_way(&mut self, size: Size) {
        self.write_scrolled();
        if self.drives || self.window.is_none_or(|window| window == size) {
            self.viewport = None;
            return;
        }
        if self.viewport.is_none() {
            self.out.extend(self.mirror.undo());
            self.out.extend(raw::reset_modes());
            self.mirror.clear_scrollback();
            self.covered = false;
        }
        self.viewport.get_or_insert_default().painted = false;
    }

    /// Draws a whole screen; further pieces of a large one are [`Self::output`]. The first one moves what the terminal showed,
    /// and then `scrollback`, into the terminal's own.
    pub(crate) fn snapshot(&mut self, data: &[u8], size: Size, scrollback: &[u8]) {
        if !std::mem::replace(&mut self.drawn, true) {
            self.scroll_away(scrollback);
        }
        self.choose_way(size);
        self.mirror.resize(size);
        self.mirror.clear_scrollback();
        (self.filter, self.covered, self.drifted) = (QueryFilter::default(), false, false);
        self.output(data);
        // The window has changed while the snapshot was in flight.
        if let Some(window) = self.window.filter(|window| self.drives && *window != size) {
            self.mirror.resize(window);
            self.drifted = true;
        }
    }

    /// Puts a line below the output so far, and moves both into the scrollback: the next snapshot does not continue from there. The
    /// alternate screen has no scrollback in which something could be missed.
    pub(crate) fn mark_gap(&mut self, text: &str) {
        if !self.mirror.is_alternate() {
            let (row, away) = (self.mirror.cursor().row + 1, "\n".repeat(self.mirror.size().rows.into()));
            let line =
                format!("\x1b[?6l\x1b[r\x1b(B\x0f\x1b[m\x1b[{row}H\n\x1b[J\x1b[7m {text} \x1b[m\r{away}");
            self.output(line.as_bytes());
        }
    }

    /// Takes the runner's output.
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

    /// Asks the terminal something.
    pub(crate) fn ask(&mut self, query: &[u8]) {
        self.queries.extend_from_slice(query);
    }

    /// Shows a notice in the last row until the next one; an empty one takes it away.
    pub(crate) fn set_notice(&mut self, text: &str) {
        self.said = text.replace('\n', " ");
        self.renew_notice();
    }

    /// Shows these lines in the last rows whenever there is no notice.
    pub(crate) fn set_question(&mut self, lines: &str) {
        lines.clone_into(&mut self.question);
        self.renew_notice();
    }

    pub(crate) fn has_question(&self) -> bool {
        !self.question.is_empty()
    }

    fn renew_notice(&mut self) {
        let text = if self.said.is_empty() { &self.question } else { &self.said }.clone();
        if self.notice == text {
            return;
        }
        self.uncover();
        self.notice = text;
        if let Some(viewport) = &mut self.viewport {
            viewport.painted = false;
        }
        self.paint();
    }

    /// Whether [`Self::paint`] has something to do.
    pub(crate) fn is_stale(&self) -> bool {
        match &self.viewport {
            Some(viewport) => !viewport.painted,
            None => self.drawn && !self.notice.is_empty() && !self.covered && !self.mirror.is_mid_sequence(),
        }
    }

    /// Draws what the output does not: the viewport, and a notice that was removed for the output.
    pub(crate) fn paint(&mut self) {
        if !self.is_stale() {
            return;
        }
        self.write_scrolled();
        if let (Some(Viewport { corner, painted, .. }), Some(window)) = (&mut self.viewport, self.window) {
            let (cursor, size) = (self.mirror.cursor(), self.mirror.size());
            corner.row = follow(corner.row, cursor.row, window.rows, size.rows);
            corner.col = follow(corner.col, cursor.col, window.cols, size.cols);
            *painted = true;
            return self.out.extend(self.mirror.part(*corner, window, &self.notice));
        }
        if self.drifted {
            self.redraw();
        }
        self.out.extend(self.mirror.last_rows(self.notice.lines().count(), &self.notice));
        self.covered = true;
    }

    /// How the runner's program has left the terminal.
    pub(crate) fn left(&self) -> TerminalState {
        match self.viewport {
            Some(_) => TerminalState::default(),
            None => TerminalState {
                alternate: self.mirror.is_alternate(),
                origin: self.mirror.is_origin_mode(),
                undo: self.mirror.undo(),
            },
        }
    }

    fn uncover(&mut self) {
        if std::mem::take(&mut self.covered) {
            self.out.extend(self.mirror.last_rows(self.notice.lines().count(), ""));
        }
    }

    fn redraw(&mut self) {
        (self.filter, self.covered, self.drifted) = (QueryFilter::default(), false, false);
        self.filter.push(&self.mirror.snapshot(), &mut self.out);
    }

    fn write_scrolled(&mut self) {
        let lines = self.viewport.as_mut().map(|viewport| std::mem::take(&mut viewport.scrolled));
        if let Some(lines) = lines.filter(|lines| !lines.is_empty()) {
            // Whatever draws the screen next ends the synchronized output.
            self.out.extend_from_slice(b"\x1b[?2026h");
            self.out.extend_from_slice(ERASE);
            self.scroll_away(&lines);
        }
    }

    /// Prints lines, and scrolls them off the screen with everything above them.
    fn scroll_away(&mut self, lines: &[u8]) {
        self.out.extend_from_slice(lines);
        let is_open = lines.last().is_some_and(|last| *last != b'\n');
        let rows = self.window.map_or(0, |window| window.rows - 1) + u16::from(is_open);
        self.out.extend(b"\r\n".repeat(rows.into()));
    }
}

/// The start of a window of `length` cells that shows cell `at` of `whole`, moved as little as possible.
fn follow(begin: u16, at: u16, length: u16, whole: u16) -> u16 {
    begin.clamp((at + 1).saturating_sub(length), at).min(whole.saturating_sub(length))
}

#[cfg(test)]
mod tests;
