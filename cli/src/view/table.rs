//! Renders tables as aligned columns without borders, two spaces apart, and narrows them to fit the terminal.

use std::io::IsTerminal;

use anstyle::Style;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::format;
use super::style::{HEAD, PLAIN, paint};
use crate::filter;
use crate::term::raw;

/// A column is never truncated to less than this width.
const WIDTH_MIN: usize = 10;

/// One cell of a table: its colour, and its text with all control characters removed.
#[derive(Debug, Clone)]
pub(crate) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// Text in a colour.
    pub(crate) fn styled(style: Style, text: impl AsRef<str>) -> Self {
        Self { text: filter::one_line(text.as_ref()), style }
    }
}

impl<T: AsRef<str>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::styled(PLAIN, text)
    }
}

/// A table with a header line.
#[derive(Debug, Default)]
pub(crate) struct Table {
    headers: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
    /// The headers of the columns that are dropped when the terminal is too narrow.
    optional_columns: &'static [&'static str],
    /// The headers of the columns that only `-o wide` shows.
    wide: &'static [&'static str],
    /// Whether the last column wraps instead of being truncated.
    wraps: bool,
    /// Whether nothing may be truncated or dropped; see [`Self::complete`].
    is_complete: bool,
}

impl Table {
    /// An empty table.
    pub(crate) fn new(headers: &[&'static str]) -> Self {
        Self { headers: headers.to_vec(), ..Self::default() }
    }

    /// Sets the columns that are dropped, in this order, when the terminal is too narrow.
    pub(crate) fn optional_columns(self, optional_columns: &'static [&'static str]) -> Self {
        Self { optional_columns, ..self }
    }

    /// Sets the columns that only `-o wide` shows.
    pub(crate) fn wide(self, wide: &'static [&'static str]) -> Self {
        Self { wide, ..self }
    }

    fn is_shown(&self, header: &str) -> bool {
        format::is_wide() || !self.wide.contains(&header)
    }

    /// Makes the last column wrap onto further lines instead of being truncated.
    pub(crate) fn wrapping(self) -> Self {
        Self { wraps: true, ..self }
    }

    /// If set, nothing is truncated or dropped: a table that does not fit is printed as a block of labelled fields for each row.
    pub(crate) fn complete(self, is_complete: bool) -> Self {
        Self { is_complete, ..self }
    }

    /// Appends a row, which must have one cell for each header.
    pub(crate) fn row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.headers.len(), "a row as wide as its headers");
        self.rows.push(cells);
    }

    /// Renders the table. If `terminal_width` is given, lines are kept within it as far as possible.
    pub(crate) fn render(&self, terminal_width: Option<usize>) -> String {
        let headers: Vec<Cell> = self.headers.iter().map(|header| Cell::styled(HEAD, header)).collect();
        let lines = || std::iter::once(&headers).chain(&self.rows);
        let widest = |column: usize| lines().map(|line| width(&line[column].text)).max().unwrap_or(0);
        // The index and the width of each visible column.
        let mut shown: Vec<(usize, usize)> = (0..headers.len())
            .filter(|column| self.is_shown(self.headers[*column]))
            .map(|column| (column, widest(column)))
            .collect();
        match terminal_width.filter(|limit| total_width(&shown) > *limit) {
            Some(_) if self.is_complete => return self.render_as_blocks(),
            Some(limit) => self.fit(&mut shown, limit),
            None => {}
        }
        let Some((&(last, last_width), before)) = shown.split_last() else { return String::new() };
        let next_line = format!("\n{}", " ".repeat(total_width(&shown) - last_width));
        let mut out = String::new();
        for line in lines() {
            for &(column, available) in before {
                let text = truncate_to(&line[column].text, available);
                out.push_str(&paint(line[column].style, &text));
                out.push_str(&" ".repeat((available + 2).saturating_sub(width(&text))));
            }
            let Cell { text, style } = &line[last];
            out.push_str(&paint(
                *style,
                &if self.wraps {
                    wrap(text, last_width).join(&next_line)
                } else {
                    truncate_to(text, last_width)
                },
            ));
            out.truncate(out.trim_end_matches(' ').len());
            out.push('\n');
        }
        out
    }

    /// Fits the table into `terminal_width`. `shown` holds the index and width of each visible column. This truncates
    /// the last column, then drops optional columns, and then truncates the widest ones. The first column stays whole, because
    /// people copy names from it.
    fn fit(&self, shown: &mut Vec<(usize, usize)>, terminal_width: usize) {
        let Some((last, wanted)) = shown.pop() else { return };
        let available = terminal_width.saturating_sub(wanted.min(WIDTH_MIN) + 2);
        for header in self.optional_columns {
            if total_width(shown) > available {
                shown.retain(|(column, _)| self.headers[*column] != *header);
            }
        }
        for _ in available..total_width(shown) {
            match shown.iter_mut().skip(1).max_by_key(|(_, width)| *width) {
                Some((_, width)) if *width > WIDTH_MIN => *width -= 1,
                _ => break,
            }
        }
        shown.push((last, terminal_width.saturating_sub(total_width(shown) + 2).max(WIDTH_MIN)));
    }

    fn render_as_blocks(&self) -> String {
        let block = |row: &Vec<Cell>| {
            fields(
                &self
                    .headers
                    .iter()
                    .copied()
                    .zip(row.iter().cloned())
                    .filter(|(header, _)| self.is_shown(header))
                    .collect::<Vec<_>>(),
            )
        };
        self.rows.iter().map(block).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the total width of these columns, including the gaps between them.
fn total_width(shown: &[(usize, usize)]) -> usize {
    shown.iter().map(|(_, width)| width + 2).sum::<usize>().saturating_sub(2)
}

fn wrap(text: &str, max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut().filter(|line| width(line) + 1 + width(word) <= max) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Formats the details of one item, with a label and a value on each line. Empty values are left out.
pub(crate) fn fields(rows: &[(&str, Cell)]) -> String {
    let label_width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let mut out = String::new();
    for (label, cell) in rows.iter().filter(|(_, cell)| !cell.text.is_empty()) {
        out.push_str(&paint(HEAD, label));
        out.extend(std::iter::repeat_n(' ', label_width + 2 - label.len()));
        out.push_str(&paint(cell.style, &cell.text));
        out.push('\n');
    }
    out
}

/// Returns the width of the terminal on stdout. Returns `None`, which means no truncation, if stdout is not a terminal or `-o
/// wide` was given.
pub(crate) fn stdout_columns() -> Option<usize> {
    if format::is_wide() || !std::io::stdout().is_terminal() {
        return None;
    }
    raw::window_size().map(|size| size.cols as usize)
}

/// Returns the width of `text` in terminal columns.
pub(super) fn width(text: &str) -> usize {
    text.width()
}

fn truncate_to(text: &str, max: usize) -> String {
    if width(text) <= max {
        return text.to_owned();
    }
    let mut used = 0;
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used < max
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Table {
        let mut table = Table::new(&["NAME", "STATE", "COMMAND"]);
        table.row(vec!["a-long-name".into(), "up".into(), "sleep 1000000".into()]);
        table.row(vec!["b".into(), "down".into(), "".into()]);
        table
    }

    fn plain(text: &str) -> String {
        anstream::adapter::strip_str(text).to_string()
    }

    #[test]
    fn columns_are_aligned_and_lines_have_no_trailing_blanks() {
        let expected = "NAME         STATE  COMMAND\na-long-name  up     sleep 1000000\nb            down\n";
        assert_eq!(plain(&sample().render(None)), expected);
    }

    #[test]
    fn the_last_column_is_cut_at_the_edge() {
        assert!(plain(&sample().render(Some(32))).contains("sleep 10000…\n"));
    }

    #[test]
    fn control_characters_in_cells_are_removed() {
        let mut table = Table::new(&["X"]);
        table.row(vec!["a\nb\x1b]0;t\x07c".into()]);
        assert_eq!(plain(&table.render(None)), "X\na b]0;tc\n");
    }

    #[test]
    fn empty_fields_are_left_out() {
        assert_eq!(
            plain(&fields(&[("id", "x".into()), ("host", "".into()), ("name", "y".into())])),
            "id    x\nname  y\n"
        );
    }

    #[test]
    fn decomposed_accents_and_wide_letters_shift_no_column() {
        let mut table = Table::new(&["NAME", "X"]);
        table.row(vec!["cafe\u{301}".into(), "1".into()]);
        table.row(vec!["漢字".into(), "2".into()]);
        assert_eq!(plain(&table.render(None)), "NAME  X\ncafe\u{301}  1\n漢字  2\n");
    }

    #[test]
    fn a_table_that_is_too_wide_drops_columns_wraps_or_becomes_blocks() {
        let render_narrow = |table: Table| plain(&table.render(Some(27)));
        assert!(
            render_narrow(sample().optional_columns(&["STATE"])).contains("a-long-name  sleep 1000000\n")
        );
        assert!(render_narrow(sample().wrapping()).contains(&format!("sleep\n{:20}1000000\n", "")));
        assert!(
            render_narrow(sample().complete(true))
                .ends_with("COMMAND  sleep 1000000\n\nNAME     b\nSTATE    down\n")
        );
    }
}
