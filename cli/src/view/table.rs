//! Plain aligned columns: no borders, two blanks between, and no line wider than the terminal.

use std::io::IsTerminal;

use anstyle::Style;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::format;
use super::style::{HEAD, PLAIN, paint};
use crate::filter;
use crate::term::raw;

/// A column is not cut to less.
const WIDTH_MIN: usize = 10;

/// One field: its text without any control character, and its colour.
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

/// Rows under heads.
#[derive(Debug, Default)]
pub(crate) struct Table {
    heads: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
    optional_columns: &'static [&'static str],
    wide: &'static [&'static str],
    wraps: bool,
    is_complete: bool,
}

impl Table {
    /// An empty table.
    pub(crate) fn new(heads: &[&'static str]) -> Self {
        Self { heads: heads.to_vec(), ..Self::default() }
    }

    /// Columns that a narrow terminal drops, in this order.
    pub(crate) fn optional_columns(self, optional_columns: &'static [&'static str]) -> Self {
        Self { optional_columns, ..self }
    }

    /// Columns that only `-o wide` shows.
    pub(crate) fn wide(self, wide: &'static [&'static str]) -> Self {
        Self { wide, ..self }
    }

    fn is_shown(&self, head: &str) -> bool {
        format::is_wide() || !self.wide.contains(&head)
    }

    /// The last column wraps onto further lines instead of being cut.
    pub(crate) fn wrapping(self) -> Self {
        Self { wraps: true, ..self }
    }

    /// Nothing is left out: a table that does not fit becomes a block of fields for each row.
    pub(crate) fn complete(self, is_complete: bool) -> Self {
        Self { is_complete, ..self }
    }

    /// Appends a row; it has as many cells as there are heads.
    pub(crate) fn row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.heads.len(), "a row as wide as its heads");
        self.rows.push(cells);
    }

    /// The table as lines of at most `columns` cells, where that can be.
    pub(crate) fn render(&self, columns: Option<usize>) -> String {
        let heads: Vec<Cell> = self.heads.iter().map(|head| Cell::styled(HEAD, head)).collect();
        let lines = || std::iter::once(&heads).chain(&self.rows);
        let widest = |column: usize| lines().map(|line| width(&line[column].text)).max().unwrap_or(0);
        let mut shown: Vec<(usize, usize)> = (0..heads.len())
            .filter(|column| self.is_shown(self.heads[*column]))
            .map(|column| (column, widest(column)))
            .collect();
        match columns.filter(|columns| total(&shown) > *columns) {
            Some(_) if self.is_complete => return self.blocks(),
            Some(columns) => self.narrow(&mut shown, columns),
            None => {}
        }
        let Some((&(last, room), before)) = shown.split_last() else { return String::new() };
        let next_line = format!("\n{}", " ".repeat(total(&shown) - room));
        let mut out = String::new();
        for line in lines() {
            for &(column, room) in before {
                let text = cut(&line[column].text, room);
                out.push_str(&paint(line[column].style, &text));
                out.push_str(&" ".repeat((room + 2).saturating_sub(width(&text))));
            }
            let Cell { text, style } = &line[last];
            out.push_str(&paint(
                *style,
                &if self.wraps { wrap(text, room).join(&next_line) } else { cut(text, room) },
            ));
            out.truncate(out.trim_end_matches(' ').len());
            out.push('\n');
        }
        out
    }

    /// Cuts the last column, then drops dispensable ones, then cuts the widest. The first one, which people copy, stays whole.
    fn narrow(&self, shown: &mut Vec<(usize, usize)>, columns: usize) {
        let Some((last, wanted)) = shown.pop() else { return };
        let room = columns.saturating_sub(wanted.min(WIDTH_MIN) + 2);
        for head in self.optional_columns {
            if total(shown) > room {
                shown.retain(|(column, _)| self.heads[*column] != *head);
            }
        }
        for _ in room..total(shown) {
            match shown.iter_mut().skip(1).max_by_key(|(_, width)| *width) {
                Some((_, width)) if *width > WIDTH_MIN => *width -= 1,
                _ => break,
            }
        }
        shown.push((last, columns.saturating_sub(total(shown) + 2).max(WIDTH_MIN)));
    }

    fn blocks(&self) -> String {
        let block = |row: &Vec<Cell>| {
            fields(
                &self
                    .heads
                    .iter()
                    .copied()
                    .zip(row.iter().cloned())
                    .filter(|(head, _)| self.is_shown(head))
                    .collect::<Vec<_>>(),
            )
        };
        self.rows.iter().map(block).collect::<Vec<_>>().join("\n")
    }
}

/// The width of these columns together.
fn total(shown: &[(usize, usize)]) -> usize {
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

/// Label and value per line, for one thing in detail.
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

/// Columns of the terminal at stdout; `None` when it is none or with `-o wide`, and nothing is cut.
pub(crate) fn stdout_columns() -> Option<usize> {
    if format::is_wide() || !std::io::stdout().is_terminal() {
        return None;
    }
    raw::window_size().map(|size| size.cols as usize)
}

/// In terminal cells.
pub(super) fn width(text: &str) -> usize {
    text.width()
}

fn cut(text: &str, max: usize) -> String {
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
    fn hostile_cells_stay_in_their_line() {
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
    fn what_does_not_fit_is_dropped_wrapped_or_listed() {
        let narrow = |table: Table| plain(&table.render(Some(27)));
        assert!(narrow(sample().optional_columns(&["STATE"])).contains("a-long-name  sleep 1000000\n"));
        assert!(narrow(sample().wrapping()).contains(&format!("sleep\n{:20}1000000\n", "")));
        assert!(
            narrow(sample().complete(true))
                .ends_with("COMMAND  sleep 1000000\n\nNAME     b\nSTATE    down\n")
        );
    }
}
