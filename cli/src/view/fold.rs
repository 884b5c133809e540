//! Folds text that must be read in full at the terminal's edge.

use super::table::width;
use crate::filter;

/// Below it folding makes nothing more readable.
const ROOM_MIN: usize = 10;

/// Breaks at spaces, and within a word only if no line could hold it. The first line has room for `first` cells, the others
/// for `rest`.
pub(crate) fn fold(text: &str, first: usize, rest: usize) -> Vec<String> {
    let rest = rest.max(ROOM_MIN);
    let (mut lines, mut line, mut room) = (Vec::new(), String::new(), first);
    for word in filter::one_line(text).split_inclusive(' ') {
        let pieces = match width(word.trim_end()) > rest {
            true => word.split_inclusive(|_| true).collect(),
            false => vec![word],
        };
        for piece in pieces {
            if width(&line) + width(piece.trim_end()) > room {
                lines.push(std::mem::take(&mut line).trim_end().to_owned());
                room = rest;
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
        assert_eq!(fold("one two three four", 7, 10), ["one two", "three four"]);
        assert_eq!(fold("a 0123456789abc", 4, 10), ["a 01", "23456789ab", "c"]);
        assert_eq!(fold("日本語日本語", 5, 10), ["日本", "語日本語"]);
    }
}
