//! One row of the emulated terminal. A row is stored as one string and a list of *runs*. A run is a range of adjacent columns
//! with the same *pen*, that is, the same colours, attributes and hyperlink.
//!
//! With this layout, adding a line of output costs one string copy, and a row in the scrollback needs little more memory than its
//! text. An array of cells would need about 30 bytes per column.

use std::io::Write;
use std::ops::Range;

use unicode_width::UnicodeWidthChar;

use crate::pen::Pen;
use crate::size::COLS_MAX;

/// The maximum number of zero-width characters in one cell. The longest real sequences, emoji flags such as Scotland's, have six.
const ZERO_WIDTH_CHARS_MAX: usize = 8;

static PLAIN: Pen = Pen::PLAIN;

const BLANKS: &str = match str::from_utf8(&[b' '; COLS_MAX as usize]) {
    Ok(blanks) => blanks,
    Err(_) => unreachable!(),
};

/// One row. Columns beyond its width are blank.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    text: String,
    width: u16,
    /// The runs cover the row's whole width. As an exception, the list can be empty if the whole row has the plain pen.
    runs: Vec<Run>,
    /// Whether the line of text continues in the next row.
    pub(crate) wrapped: bool,
    /// Whether a character whose width terminals disagree on was written since the row was last cleared.
    has_ambiguous_width: bool,
}

#[derive(Debug, Clone)]
struct Run {
    width: u16,
    pen: Pen,
    /// Whether the program in the terminal moved the cursor to this run's first column explicitly. If so, [`Row::write`] repeats
    /// that cursor move when it draws the row on a user's real terminal. The run then starts in the right column, even if that
    /// terminal draws the preceding text wider or narrower than expected.
    pinned: bool,
}

/// Text with its width in columns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span<'a> {
    pub(crate) text: &'a str,
    pub(crate) width: u16,
}

impl<'a> Span<'a> {
    #[inline]
    pub(crate) fn blanks(width: u16) -> Self {
        Self { text: &BLANKS[..usize::from(width)], width }
    }

    /// The longest prefix of `text` that fits in `max_width` columns.
    #[inline]
    pub(crate) fn fitting_prefix(text: &'a str, max_width: u16) -> Self {
        // This is the fast path for ASCII. The byte after the prefix must be ASCII too, because a combining character there would
        // belong to the prefix.
        if text.as_bytes()[..text.len().min(usize::from(max_width) + 1)].is_ascii() {
            let width = u16::try_from(text.len()).map_or(max_width, |length| length.min(max_width));
            return Self { text: &text[..usize::from(width)], width };
        }
        let mut width = 0;
        for (at, c) in text.char_indices() {
            let width_with_char = width + width_of(c);
            if width_with_char > max_width {
                return Self { text: &text[..at], width };
            }
            width = width_with_char;
        }
        Self { text, width }
    }
}

/// Returns the width of a character in columns, as `wcwidth` counts it.
pub(crate) fn width_of(c: char) -> u16 {
    match c.width() {
        // `wcwidth` gives the soft hyphen (U+00AD) one column.
        Some(0) | None => u16::from(c == '\u{ad}'),
        Some(2) => 2,
        Some(_) => 1,
    }
}

/// Whether terminals disagree on this character's width. That is the case for the characters that build an emoji from several
/// parts: the zero-width joiner, variation selectors, skin tones, and the regional indicators that form flags.
const fn is_ambiguous_width(c: char) -> bool {
    matches!(c, '\u{200d}' | '\u{fe0e}' | '\u{fe0f}' | '\u{1f3fb}'..='\u{1f3ff}' | '\u{1f1e6}'..='\u{1f1ff}')
}

impl Row {
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) const fn width(&self) -> u16 {
        self.width
    }

    pub(crate) const fn has_ambiguous_width(&self) -> bool {
        self.has_ambiguous_width
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.text.bytes().all(|byte| byte == b' ')
    }

    /// The memory that the row uses, in bytes.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        let link_bytes: usize =
            self.runs.iter().filter_map(|run| run.pen.link.as_deref()).map(str::len).sum();
        size_of::<Self>() + self.text.capacity() + self.runs.capacity() * size_of::<Run>() + link_bytes
    }

    /// Empties the row, but keeps its buffers allocated.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.runs.clear();
        (self.width, self.wrapped, self.has_ambiguous_width) = (0, false, false);
    }

    /// Shrinks buffers that an earlier, much longer line has left oversized.
    #[inline]
    pub(crate) fn compact(&mut self) {
        // Keep the capacity for a typical line. Otherwise heavy output with lines of varying length would reallocate for each
        // line.
        self.text.shrink_to((2 * self.text.len()).max(160));
        self.runs.shrink_to(4 * self.runs.len());
    }

    /// Replaces the columns `cols` with `span`. If `span` has a different width than `cols`, the rest of the row shifts.
    pub(crate) fn splice(&mut self, cols: Range<u16>, span: Span<'_>, pen: &Pen) {
        self.pad(cols.start);
        if cols.start == self.width {
            return self.push(span, pen);
        }
        let end = cols.end.min(self.width);
        let byte_range = self.split_text_at(cols.start)..self.split_text_at(end);
        self.text.replace_range(byte_range, span.text);
        if !self.runs.is_empty() || *pen != PLAIN {
            let run_range = self.split_runs_at(cols.start)..self.split_runs_at(end);
            let run = (span.width > 0).then(|| Run { width: span.width, pen: pen.clone(), pinned: false });
            self.runs.splice(run_range, run);
            self.runs.dedup_by(|next, run| {
                let can_merge = !next.pinned && next.pen == run.pen;
                run.width += if can_merge { next.width } else { 0 };
                can_merge
            });
        }
        self.width -= end - cols.start;
        self.update_width(span);
    }

    /// Appends `span`, drawn with `pen`.
    #[inline]
    pub(crate) fn push(&mut self, span: Span<'_>, pen: &Pen) {
        self.text.push_str(span.text);
        match self.runs.last_mut() {
            Some(last) if last.pen == *pen => last.width += span.width,
            None if *pen == PLAIN => {}
            _ if span.width == 0 => {}
            _ => {
                self.ensure_runs();
                self.runs.push(Run { width: span.width, pen: pen.clone(), pinned: false });
            }
        }
        self.update_width(span);
    }

    #[inline]
    fn update_width(&mut self, added: Span<'_>) {
        self.width += added.width;
        // The first test skips ASCII text, which has one byte per column.
        self.has_ambiguous_width |=
            added.text.len() > usize::from(added.width) && added.text.chars().any(is_ambiguous_width);
    }

    /// Pads the row to at least this width.
    #[inline]
    pub(crate) fn pad(&mut self, width: u16) {
        if self.width < width {
            self.push(Span::blanks(width - self.width), &PLAIN);
        }
    }

    /// Truncates the row to at most this width.
    #[inline]
    pub(crate) fn truncate(&mut self, width: u16) {
        if self.width > width {
            self.splice(width..self.width, Span::blanks(0), &PLAIN);
        }
    }

    /// Fills the columns `cols` with blanks that have the given pen.
    #[inline]
    pub(crate) fn erase(&mut self, cols: Range<u16>, pen: &Pen) {
        if *pen == PLAIN && cols.end >= self.width {
            self.truncate(cols.start);
        } else if !cols.is_empty() {
            self.splice(cols.clone(), Span::blanks(cols.end - cols.start), pen);
        }
    }

    /// Adds a zero-width character to the cell before `col`.
    pub(crate) fn add_zero_width_char(&mut self, col: u16, zero_width_char: char) {
        self.pad(col);
        let before = if col == self.width { &self.text } else { Span::fitting_prefix(&self.text, col).text };
        // The character is dropped if there is no such cell, or if the cell has reached the limit.
        if before.chars().rev().take(ZERO_WIDTH_CHARS_MAX).any(|c| width_of(c) > 0) {
            self.text.insert(before.len(), zero_width_char);
            self.has_ambiguous_width |= is_ambiguous_width(zero_width_char);
        }
    }

    /// Marks the run that begins at `col` as pinned (see [`Run::pinned`]). Only a row with an ambiguous-width character needs
    /// this.
    #[inline]
    pub(crate) fn pin(&mut self, col: u16) {
        if self.has_ambiguous_width && col > 0 {
            let at = self.split_runs_at(col);
            self.runs[at].pinned = true;
        }
    }

    /// The column in which the character at `col` begins.
    pub(crate) fn start_of(&self, col: u16) -> u16 {
        if col < self.width { Span::fitting_prefix(&self.text, col).width } else { col }
    }

    /// Returns a new row with a copy of the columns `cols`.
    pub(crate) fn copy_columns(&self, cols: Range<u16>) -> Self {
        let mut part = self.clone();
        part.truncate(cols.end);
        part.splice(0..cols.start, Span::blanks(0), &PLAIN);
        part
    }

    /// Returns the byte offset at which column `col` begins. A wide character that straddles the boundary is replaced by two
    /// blanks.
    fn split_text_at(&mut self, col: u16) -> usize {
        let Span { text: before, width } = Span::fitting_prefix(&self.text, col);
        let at = before.len();
        if width == col {
            return at;
        }
        let wide_char_bytes = Span::fitting_prefix(&self.text[at..], 2).text.len();
        self.text.replace_range(at..at + wide_char_bytes, "  ");
        at + 1
    }

    /// If `runs` is empty, adds one run with the plain pen that covers the whole row.
    fn ensure_runs(&mut self) {
        if self.runs.is_empty() && self.width > 0 {
            self.runs.push(Run { width: self.width, pen: Pen::PLAIN, pinned: false });
        }
    }

    /// Returns the index of the run that begins at `col`. A run that straddles the boundary is split in two.
    fn split_runs_at(&mut self, col: u16) -> usize {
        self.ensure_runs();
        let mut remaining_cols = col;
        for (at, run) in self.runs.iter_mut().enumerate() {
            if remaining_cols == 0 {
                return at;
            }
            if remaining_cols < run.width {
                let rest = Run { width: run.width - remaining_cols, pen: run.pen.clone(), pinned: false };
                run.width = remaining_cols;
                self.runs.insert(at + 1, rest);
                return at + 1;
            }
            remaining_cols -= run.width;
        }
        self.runs.len()
    }

    /// Returns the text and the pen of each run.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (Span<'_>, &Pen)> {
        let mut rest = self.text.as_str();
        let plain = self.runs.is_empty().then_some((Span { text: rest, width: self.width }, &PLAIN));
        plain.into_iter().chain(self.runs.iter().map(move |run| {
            let span = Span::fitting_prefix(rest, run.width);
            rest = &rest[span.text.len()..];
            (span, &run.pen)
        }))
    }

    /// Writes the row to `out` as terminal output. The terminal's pen must be plain before, and is plain again afterwards.
    /// `start_col` is the terminal column in which the row begins, if that is known.
    pub(crate) fn write(&self, start_col: Option<u16>, out: &mut Vec<u8>) {
        let (mut previous_pen, mut col) = (&PLAIN, 0);
        for (run_index, (span, pen)) in self.spans().enumerate() {
            if let Some(start_col) =
                start_col.filter(|_| self.runs.get(run_index).is_some_and(|run| run.pinned))
            {
                // Move the cursor to the run's column. The terminal counts columns from 1.
                write!(out, "\x1b[{}G", start_col + col + 1).ok();
            }
            pen.write_change_from(previous_pen, out);
            out.extend_from_slice(span.text.as_bytes());
            (previous_pen, col) = (pen, col + span.width);
        }
        PLAIN.write_change_from(previous_pen, out);
    }
}
