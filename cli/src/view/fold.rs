//! Wraps text to the width of the terminal, for messages that must not be truncated.

use super::table::display_width;
use crate::filter;

/// The lower limit for the width of the lines after the first, because narrower lines would be unreadable.
const REST_WIDTH_MIN: usize = 10;

/// Joins `text` into one line, and splits that line at spaces. The first line is at most `first_width` terminal columns wide,
/// and the others are at most `rest_width` wide. A word is split only if it is wider than `rest_width`.
pub(crate) fn wrap_text(text: &str, first_width: usize, rest_width: usize) -> Vec<String> {
    let rest_width = rest_width.max(REST_WIDTH_MIN);
    let (mut lines, mut line, mut width_max) = (Vec::new(), String::new(), first_width);
    for word in filter::one_line(text).split_inclusive(' ') {
        let pieces = match display_width(word.trim_end()) > rest_width {
            // One piece per character.
            true => word.split_inclusive(|_| true).collect(),
            false => vec![word],
        };
        for piece in pieces {
            if display_width(&line) + display_width(piece.trim_end()) > width_max {
                lines.push(std::mem::take(&mut line).trim_end().to_owned());
                width_max = rest_width;
            }
            line.push_str(piece);
        }
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lost_and_no_line_is_too_long() {
        assert_eq!(wrap_text("one two three four", 7, 10), ["one two", "three four"]);
        assert_eq!(wrap_text("a 0123456789abc", 4, 10), ["a 01", "23456789ab", "c"]);
        assert_eq!(wrap_text("日本語日本語", 5, 10), ["日本", "語日本語"]);
    }
}
