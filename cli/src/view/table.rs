//! Renders tables as aligned columns without borders, two spaces apart, and narrows them to fit the terminal.

use std::io::IsTerminal;

use anstyle::Style;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::format;
use super::style::{HEADER, PLAIN, paint};
use crate::filter;
use crate::term::raw;

/// A column is never truncated to less than this width.
const COLUMN_WIDTH_MIN: usize = 10;

/// One cell of a table. Its text contains no control characters.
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
    wide_only_columns: &'static [&'static str],
    /// Whether the last column wraps instead of being truncated.
    wraps_last_column: bool,
    /// Whether truncating text and dropping columns are forbidden; see [`Self::never_truncate`].
    never_truncate: bool,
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
    pub(crate) fn with_wide_only_columns(self, wide_only_columns: &'static [&'static str]) -> Self {
        Self { wide_only_columns, ..self }
    }

    fn is_visible(&self, header: &str) -> bool {
        format::is_wide() || !self.wide_only_columns.contains(&header)
    }

    /// Makes the last column wrap onto further lines instead of being truncated.
    pub(crate) fn wrap_last_column(self) -> Self {
        Self { wraps_last_column: true, ..self }
    }

    /// With `true`, no text is truncated and no column is dropped. If the table does not fit, each row is instead printed as a
    /// block of labelled fields.
    pub(crate) fn never_truncate(self, never_truncate: bool) -> Self {
        Self { never_truncate, ..self }
    }

    /// Appends a row, which must have one cell for each header.
    pub(crate) fn add_row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.headers.len(), "a row must have one cell for each header");
        self.rows.push(cells);
    }

    /// Renders the table. If `terminal_width` is given, lines are kept within it as far as possible.
    pub(crate) fn render(&self, terminal_width: Option<usize>) -> String {
        let headers: Vec<Cell> = self.headers.iter().map(|header| Cell::styled(HEADER, header)).collect();
        let lines = || std::iter::once(&headers).chain(&self.rows);
        let column_width =
            |column: usize| lines().map(|line| display_width(&line[column].text)).max().unwrap_or(0);
        // The index and the width of each visible column.
        let mut visible_columns: Vec<(usize, usize)> = (0..headers.len())
            .filter(|column| self.is_visible(self.headers[*column]))
            .map(|column| (column, column_width(column)))
            .collect();
        match terminal_width.filter(|limit| total_width(&visible_columns) > *limit) {
            Some(_) if self.never_truncate => return self.render_as_blocks(),
            Some(limit) => self.fit_columns(&mut visible_columns, limit),
            None => {}
        }
        let Some((&(last_column, last_width), leading_columns)) = visible_columns.split_last() else {
            return String::new();
        };
        // A line break, and the indentation up to the start of the last column.
        let wrap_separator = format!("\n{}", " ".repeat(total_width(&visible_columns) - last_width));
        let mut out = String::new();
        for line in lines() {
            for &(column, available) in leading_columns {
                let text = truncate_to(&line[column].text, available);
                out.push_str(&paint(line[column].style, &text));
                out.push_str(&" ".repeat((available + 2).saturating_sub(display_width(&text))));
            }
            let Cell { text, style } = &line[last_column];
            out.push_str(&paint(
                *style,
                &if self.wraps_last_column {
                    wrap(text, last_width).join(&wrap_separator)
                } else {
                    truncate_to(text, last_width)
                },
            ));
            out.truncate(out.trim_end_matches(' ').len());
            out.push('\n');
        }
        out
    }

    /// Narrows `visible_columns`, which holds the index and width of each column, to fit into `terminal_width`.
    ///
    /// The last column gives up its space first. If that is not enough, optional columns are dropped, and then the widest
    /// remaining columns are narrowed. The first column is not narrowed, because people copy names from it.
    fn fit_columns(&self, visible_columns: &mut Vec<(usize, usize)>, terminal_width: usize) {
        let Some((last_column, last_width)) = visible_columns.pop() else { return };
        // The space that is left for the other columns when the last column is at its narrowest. The 2 is the gap before it.
        let available = terminal_width.saturating_sub(last_width.min(COLUMN_WIDTH_MIN) + 2);
        for header in self.optional_columns {
            if total_width(visible_columns) > available {
                visible_columns.retain(|(column, _)| self.headers[*column] != *header);
            }
        }
        // Each iteration takes one character of excess width from the widest column.
        for _ in available..total_width(visible_columns) {
            match visible_columns.iter_mut().skip(1).max_by_key(|(_, width)| *width) {
                Some((_, width)) if *width > COLUMN_WIDTH_MIN => *width -= 1,
                _ => break,
            }
        }
        visible_columns.push((
            last_column,
            terminal_width.saturating_sub(total_width(visible_columns) + 2).max(COLUMN_WIDTH_MIN),
        ));
    }

    fn render_as_blocks(&self) -> String {
        let render_row = |row: &Vec<Cell>| {
            format_fields(
                &self
                    .headers
                    .iter()
                    .copied()
                    .zip(row.iter().cloned())
                    .filter(|(header, _)| self.is_visible(header))
                    .collect::<Vec<_>>(),
            )
        };
        self.rows.iter().map(render_row).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the total width of these columns, including the gaps between them.
fn total_width(visible_columns: &[(usize, usize)]) -> usize {
    visible_columns.iter().map(|(_, width)| width + 2).sum::<usize>().saturating_sub(2)
}

/// Splits `text` at spaces into lines of at most `max_width`. A word that is wider than that gets a line of its own. A
/// command in backticks counts as one word, so that it can be pasted.
fn wrap(text: &str, max_width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let (has_pairs, mut is_in_command) = (text.matches('`').count().is_multiple_of(2), false);
    let words = text.split(|character| {
        is_in_command ^= has_pairs && character == '`';
        character == ' ' && !is_in_command
    });
    for word in words {
        match lines.last_mut().filter(|line| display_width(line) + 1 + display_width(word) <= max_width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Formats the details of one item, with a label and a value on each line. Empty values are left out.
pub(crate) fn format_fields(rows: &[(&str, Cell)]) -> String {
    let label_width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let mut out = String::new();
    for (label, cell) in rows.iter().filter(|(_, cell)| !cell.text.is_empty()) {
        out.push_str(&paint(HEADER, label));
        out.extend(std::iter::repeat_n(' ', label_width + 2 - label.len()));
        out.push_str(&paint(cell.style, &cell.text));
        out.push('\n');
    }
    out
}

/// Returns the width of the terminal on stdout. Returns `None` if stdout is not a terminal or if `-o wide` was given; output is
/// then not truncated.
pub(crate) fn stdout_width() -> Option<usize> {
    if format::is_wide() || !std::io::stdout().is_terminal() {
        return None;
    }
    raw::window_size().map(|size| size.cols as usize)
}

/// Returns the width of `text` in character cells of the terminal.
pub(super) fn display_width(text: &str) -> usize {
    text.width()
}

fn truncate_to(text: &str, max_width: usize) -> String {
    if display_width(text) <= max_width {
        return text.to_owned();
    }
    let mut used_width = 0;
    let fits = |c: &char| {
        used_width += c.width().unwrap_or(0);
        // The comparison is strict, to leave room for the ellipsis.
        used_width < max_width
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Table {
        let mut table = Table::new(&["NAME", "STATE", "COMMAND"]);
        table.add_row(vec!["a-long-name".into(), "up".into(), "sleep 1000000".into()]);
        table.add_row(vec!["b".into(), "down".into(), "".into()]);
        table
    }

    fn strip_colours(text: &str) -> String {
        anstream::adapter::strip_str(text).to_string()
    }

    #[test]
    fn columns_are_aligned_and_lines_have_no_trailing_blanks() {
        let text = strip_colours(&sample().render(None));
        // A snapshot ignores the whitespace at its end.
        assert!(text.ends_with("down\n"), "{text:?}");
        insta::assert_snapshot!(text, @r"
        NAME         STATE  COMMAND
        a-long-name  up     sleep 1000000
        b            down
        ");
    }

    #[test]
    fn the_last_column_is_truncated_to_the_terminal_width() {
        insta::assert_snapshot!("truncated", strip_colours(&sample().render(Some(32))));
    }

    #[test]
    fn control_characters_in_cells_are_removed() {
        let mut table = Table::new(&["X"]);
        table.add_row(vec!["a\nb\x1b]0;t\x07c".into()]);
        assert_eq!(strip_colours(&table.render(None)), "X\na b]0;tc\n");
    }

    #[test]
    fn empty_fields_are_left_out() {
        let text = format_fields(&[("id", "x".into()), ("host", "".into()), ("name", "y".into())]);
        insta::assert_snapshot!(strip_colours(&text), @r"
        id    x
        name  y
        ");
    }

    #[test]
    fn combining_accents_and_wide_characters_keep_columns_aligned() {
        let mut table = Table::new(&["NAME", "X"]);
        table.add_row(vec!["cafe\u{301}".into(), "1".into()]);
        table.add_row(vec!["漢字".into(), "2".into()]);
        assert_eq!(strip_colours(&table.render(None)), "NAME  X\ncafe\u{301}  1\n漢字  2\n");
    }

    #[test]
    fn a_table_that_is_too_wide_drops_columns_wraps_or_becomes_blocks() {
        let render_narrow = |table: Table| strip_colours(&table.render(Some(27)));
        insta::assert_snapshot!("narrow_drops_columns", render_narrow(sample().optional_columns(&["STATE"])));
        insta::assert_snapshot!("narrow_wraps", render_narrow(sample().wrap_last_column()));
        assert_eq!(wrap("run `a long command`, then", 9), ["run", "`a long command`,", "then"]);
        insta::assert_snapshot!("narrow_becomes_blocks", render_narrow(sample().never_truncate(true)));
    }
}
