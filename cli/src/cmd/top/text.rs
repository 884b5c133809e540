//! Makes text from other sources safe for terminal cells.

use unicode_width::UnicodeWidthChar;

use crate::filter::one_line;

/// More than any terminal shows of a cell.
const CELL_CHARS_MAX: usize = 500;

/// For a cell of a list.
pub(super) fn cell(text: &str) -> String {
    one_line(&text.chars().take(CELL_CHARS_MAX).collect::<String>())
}

/// Lines of at most `width` cells, broken after a space where there is one. Indentation is kept.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut rows = Vec::new();
    for line in text.lines() {
        let line = line.replace('\t', "    ");
        let mut rest = line.as_str();
        loop {
            let end = fitting(rest, width).max(rest.chars().next().map_or(0, char::len_utf8));
            if end == rest.len() {
                break;
            }
            let end = rest[..end].rfind(' ').filter(|space| *space > end / 2).map_or(end, |space| space + 1);
            rows.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        rows.push(rest.to_owned());
    }
    rows
}

/// At most `width` cells, with an ellipsis where something is missing.
pub(super) fn cut(text: &str, width: usize) -> String {
    if fitting(text, width) == text.len() {
        return text.to_owned();
    }
    format!("{}…", &text[..fitting(text, width.saturating_sub(1))])
}

/// How many bytes of it fit.
fn fitting(text: &str, width: usize) -> usize {
    let mut used = 0;
    let is_beyond = |(_, letter): &(usize, char)| {
        used += letter.width().unwrap_or(0);
        used > width
    };
    text.char_indices().find(is_beyond).map_or(text.len(), |(at, _)| at)
}
