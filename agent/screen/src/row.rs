//! One row of the emulated terminal, stored as its text and as runs of columns that have the same pen (colours, attributes and
//! link). Printing a line then costs one copy, and a row in the scrollback takes little more than its bytes. An array of cells
//! would take some 30 bytes a column.

use std::io::Write;
use std::ops::Range;

use unicode_width::UnicodeWidthChar;

use crate::pen::Pen;
use crate::size::COLS_MAX;

/// The most zero-width characters on one cell. The longest real sequences, the flags of regions, have six.
const MARKS_MAX: usize = 8;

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
    /// The runs cover the row's whole width. Empty while all of the row has the plain pen.
    runs: Vec<Run>,
    /// Its line continues in the next row.
    pub(crate) wrapped: bool,
    /// The row has contained a character whose width terminals disagree on.
    has_ambiguous_width: bool,
}

#[derive(Debug, Clone)]
struct Run {
    width: u16,
    pen: Pen,
    /// The program moved the cursor to this run's first column explicitly. So the run starts there, however wide a terminal draws
    /// the text before it.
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

    /// The longest prefix of `text` that fits in `available` columns.
    #[inline]
    pub(crate) fn front(text: &'a str, available: u16) -> Self {
        // Check one byte more than fits, since it might begin a combining character.
        if text.as_bytes()[..text.len().min(usize::from(available) + 1)].is_ascii() {
            let width = u16::try_from(text.len()).map_or(available, |length| length.min(available));
            return Self { text: &text[..usize::from(width)], width };
        }
        let mut width = 0;
        for (at, c) in text.char_indices() {
            let wider = width + width_of(c);
            if wider > available {
                return Self { text: &text[..at], width };
            }
            width = wider;
        }
        Self { text, width }
    }
}

/// Columns of one character, as `wcwidth` counts them.
pub(crate) fn width_of(c: char) -> u16 {
    match c.width() {
        Some(0) | None => u16::from(c == '\u{ad}'),
        Some(2) => 2,
        Some(_) => 1,
    }
}

/// Whether terminals disagree on this character's width. These characters combine several into one emoji: the joiner, variation
/// selectors, skin tones and the halves of flags.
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

    /// The memory that it holds.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let links: usize = self.runs.iter().filter_map(|run| run.pen.link.as_deref()).map(str::len).sum();
        size_of::<Self>() + self.text.capacity() + self.runs.capacity() * size_of::<Run>() + links
    }

    /// Empties it, and keeps its buffers.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.runs.clear();
        (self.width, self.wrapped, self.has_ambiguous_width) = (0, false, false);
    }

    /// Releases buffers left by an earlier, much longer line.
    #[inline]
    pub(crate) fn compact(&mut self) {
        // Keep the capacity for a typical line. Otherwise heavy output with lines of varying length would reallocate for each
        // line.
        self.text.shrink_to((2 * self.text.len()).max(160));
        self.runs.shrink_to(4 * self.runs.len());
    }

    /// Puts `span` in the place of some columns; what follows moves if their widths differ.
    pub(crate) fn splice(&mut self, cols: Range<u16>, span: Span<'_>, pen: &Pen) {
        self.pad(cols.start);
        if cols.start == self.width {
            return self.push(span, pen);
        }
        let end = cols.end.min(self.width);
        let bytes = self.cut_text(cols.start)..self.cut_text(end);
        self.text.replace_range(bytes, span.text);
        if !self.runs.is_empty() || *pen != PLAIN {
            let runs = self.cut_runs(cols.start)..self.cut_runs(end);
            let run = (span.width > 0).then(|| Run { width: span.width, pen: pen.clone(), pinned: false });
            self.runs.splice(runs, run);
            self.runs.dedup_by(|next, run| {
                let joins = !next.pinned && next.pen == run.pen;
                run.width += if joins { next.width } else { 0 };
                joins
            });
        }
        self.width -= end - cols.start;
        self.count(span);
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
        self.count(span);
    }

    #[inline]
    fn count(&mut self, added: Span<'_>) {
        self.width += added.width;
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

    /// Blanks some columns.
    #[inline]
    pub(crate) fn erase(&mut self, cols: Range<u16>, eraser: &Pen) {
        if *eraser == PLAIN && cols.end >= self.width {
            self.truncate(cols.start);
        } else if !cols.is_empty() {
            self.splice(cols.clone(), Span::blanks(cols.end - cols.start), eraser);
        }
    }

    /// Adds a zero-width character to the cell before `col`.
    pub(crate) fn combine(&mut self, col: u16, mark: char) {
        self.pad(col);
        let before = if col == self.width { &self.text } else { Span::front(&self.text, col).text };
        if before.chars().rev().take(MARKS_MAX).any(|c| width_of(c) > 0) {
            self.text.insert(before.len(), mark);
            self.has_ambiguous_width |= is_ambiguous_width(mark);
        }
    }

    /// Records that the program explicitly set the column of the text that begins there.
    #[inline]
    pub(crate) fn pin(&mut self, col: u16) {
        if self.has_ambiguous_width && col > 0 {
            let at = self.cut_runs(col);
            self.runs[at].pinned = true;
        }
    }

    /// The column in which the character at `col` begins.
    pub(crate) fn start_of(&self, col: u16) -> u16 {
        if col < self.width { Span::front(&self.text, col).width } else { col }
    }

    /// A copy of some columns.
    pub(crate) fn part(&self, cols: Range<u16>) -> Self {
        let mut part = self.clone();
        part.truncate(cols.end);
        part.splice(0..cols.start, Span::blanks(0), &PLAIN);
        part
    }

    /// Returns the byte offset at which column `col` begins. A wide character that straddles the boundary is replaced by two
    /// blanks.
    fn cut_text(&mut self, col: u16) -> usize {
        let Span { text: before, width } = Span::front(&self.text, col);
        let at = before.len();
        if width == col {
            return at;
        }
        let wide = Span::front(&self.text[at..], 2).text.len();
        self.text.replace_range(at..at + wide, "  ");
        at + 1
    }

    /// Gives an all-plain row its one explicit run.
    fn ensure_runs(&mut self) {
        if self.runs.is_empty() && self.width > 0 {
            self.runs.push(Run { width: self.width, pen: Pen::PLAIN, pinned: false });
        }
    }

    /// Returns the index of the run that begins at `col`. A run that straddles the boundary is split in two.
    fn cut_runs(&mut self, col: u16) -> usize {
        self.ensure_runs();
        let mut left = col;
        for (at, run) in self.runs.iter_mut().enumerate() {
            if left == 0 {
                return at;
            }
            if left < run.width {
                let rest = Run { width: run.width - left, pen: run.pen.clone(), pinned: false };
                run.width = left;
                self.runs.insert(at + 1, rest);
                return at + 1;
            }
            left -= run.width;
        }
        self.runs.len()
    }

    /// Its text, run by run.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (Span<'_>, &Pen)> {
        let mut rest = self.text.as_str();
        let plain = self.runs.is_empty().then_some((Span { text: rest, width: self.width }, &PLAIN));
        plain.into_iter().chain(self.runs.iter().map(move |run| {
            let span = Span::front(rest, run.width);
            rest = &rest[span.text.len()..];
            (span, &run.pen)
        }))
    }

    /// Prints the row, starting and ending with a plain pen. `first` is the terminal column in which the row begins, if that is
    /// known.
    pub(crate) fn write(&self, first: Option<u16>, out: &mut Vec<u8>) {
        let (mut before, mut col) = (&PLAIN, 0);
        for (at, (span, pen)) in self.spans().enumerate() {
            if let Some(first) = first.filter(|_| self.runs.get(at).is_some_and(|run| run.pinned)) {
                write!(out, "\x1b[{}G", first + col + 1).ok();
            }
            pen.write_after(before, out);
            out.extend_from_slice(span.text.as_bytes());
            (before, col) = (pen, col + span.width);
        }
        PLAIN.write_after(before, out);
    }
}
