//! Fits text into the tables and panes of the `top` dashboard. Widths are counted in terminal columns.

use unicode_width::UnicodeWidthChar;

use crate::filter::one_line;

/// [`to_single_line`] keeps at most this many characters, which is more than a window can show.
const LINE_CHARS_MAX: usize = 500;

/// Turns untrusted text into one line of limited length, without control characters.
pub(super) fn to_single_line(text: &str) -> String {
    one_line(&text.chars().take(LINE_CHARS_MAX).collect::<String>())
}

/// Breaks text into lines of at most `width` columns. A line that is too long is broken after the last space that fits. If
/// that would leave the line at least half empty, it is broken at the full width instead. Indentation is kept.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut wrapped_lines = Vec::new();
    for line in text.lines() {
        let line = line.replace('\t', "    ");
        let mut rest = line.as_str();
        loop {
            // Take at least one character, so that the loop ends even if nothing fits.
            let end = fitting_prefix_len(rest, width).max(rest.chars().next().map_or(0, char::len_utf8));
            if end == rest.len() {
                break;
            }
            let end = rest[..end].rfind(' ').filter(|space| *space > end / 2).map_or(end, |space| space + 1);
            wrapped_lines.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        wrapped_lines.push(rest.to_owned());
    }
    wrapped_lines
}

/// Shortens text to `width` columns, and ends it with an ellipsis if anything was removed.
pub(super) fn truncate_to_width(text: &str, width: usize) -> String {
    if fitting_prefix_len(text, width) == text.len() {
        return text.to_owned();
    }
    format!("{}…", &text[..fitting_prefix_len(text, width.saturating_sub(1))])
}

/// The length in bytes of the longest prefix of `text` that fits into `width` columns.
fn fitting_prefix_len(text: &str, width: usize) -> usize {
    let mut used_width = 0;
    let exceeds_width = |(_, character): &(usize, char)| {
        used_width += character.width().unwrap_or(0);
        used_width > width
    };
    text.char_indices().find(exceeds_width).map_or(text.len(), |(at, _)| at)
}
