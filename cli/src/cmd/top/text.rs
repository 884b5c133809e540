//! Fits text into the columns and lines of the `top` dashboard. Widths are counted in terminal cells.

use unicode_width::UnicodeWidthChar;

use crate::filter::one_line;

/// A table cell keeps at most this many characters, which is more than a window can show.
const CELL_CHARS_MAX: usize = 500;

/// Turns untrusted text into the content of a table cell: one line of limited length, without control characters.
pub(super) fn cell(text: &str) -> String {
    one_line(&text.chars().take(CELL_CHARS_MAX).collect::<String>())
}

/// Breaks text into lines of at most `width` terminal cells, after a space where possible. Indentation is kept.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut rows = Vec::new();
    for line in text.lines() {
        let line = line.replace('\t', "    ");
        let mut rest = line.as_str();
        loop {
            // Take at least one character, so that the loop ends even if nothing fits.
            let end = fitting_bytes(rest, width).max(rest.chars().next().map_or(0, char::len_utf8));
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

/// Shortens text to `width` terminal cells, and ends it with an ellipsis if anything was removed.
pub(super) fn cut(text: &str, width: usize) -> String {
    if fitting_bytes(text, width) == text.len() {
        return text.to_owned();
    }
    format!("{}…", &text[..fitting_bytes(text, width.saturating_sub(1))])
}

/// The length in bytes of the longest prefix of `text` that fits into `width` terminal cells.
fn fitting_bytes(text: &str, width: usize) -> usize {
    let mut used = 0;
    let exceeds_width = |(_, letter): &(usize, char)| {
        used += letter.width().unwrap_or(0);
        used > width
    };
    text.char_indices().find(exceeds_width).map_or(text.len(), |(at, _)| at)
}
