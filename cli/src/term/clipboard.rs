//! Keeps a runner's program from reading the user's clipboard with OSC 52. A program can still write to it.
//!
//! [`super::queries`] drops a well-formed request whole. Terminals also accept one that is padded, interrupted by control characters or
//! never terminated. So the `?` that makes it a request is removed from what the terminal gets. No valid write has that character.

const BEL: u8 = 0x07;
const ESC: u8 = 0x1b;
/// The last byte of the control characters that stand for `ESC ]` and `ESC \`.
const OSC: u8 = 0x9d;
const ST: u8 = 0x9c;

/// How much of the beginning of an OSC string has been seen.
#[derive(Debug, Clone, Copy, Default)]
enum Opening {
    #[default]
    Nothing,
    Escape,
    Number(u8),
}

#[derive(Debug, Default)]
pub(super) struct ClipboardGuard {
    opening: Opening,
    is_in_clipboard_string: bool,
    previous: u8,
}

impl ClipboardGuard {
    /// Whether the next byte may go to the terminal.
    pub(super) fn passes(&mut self, byte: u8) -> bool {
        if self.is_in_clipboard_string && byte == b'?' {
            return false;
        }
        let previous = self.previous;
        // After any other byte, it continues a character of UTF-8.
        let can_be_control = previous.is_ascii() || previous == 0xc2;
        if byte == BEL || (previous, byte) == (ESC, b'\\') || (byte == ST && previous == 0xc2) {
            self.is_in_clipboard_string = false;
        }
        self.opening = match (self.opening, byte) {
            (_, ESC) => Opening::Escape,
            (_, OSC) if can_be_control => Opening::Number(0),
            (Opening::Escape, b']') => Opening::Number(0),
            (Opening::Number(number), b'0'..=b'9') => {
                Opening::Number(number.saturating_mul(10).saturating_add(byte - b'0'))
            }
            (Opening::Number(52), b';') => {
                self.is_in_clipboard_string = true;
                Opening::Nothing
            }
            (Opening::Number(_), BEL) => Opening::Nothing,
            (opening, _) if !byte.is_ascii_graphic() => opening,
            _ => Opening::Nothing,
        };
        self.previous = byte;
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::term::queries::QueryFilter;
    use crate::term::query_answers::PendingQueries;

    fn shown(text: &str, split_at: usize) -> Vec<u8> {
        let (mut filter, mut out) = (QueryFilter::default(), Vec::new());
        let (first, second) = text.as_bytes().split_at(split_at);
        filter.push(first, &mut out);
        filter.push(second, &mut out);
        out
    }

    #[test]
    fn no_spelling_of_a_request_to_read_the_clipboard_reaches_the_terminal() {
        let padded = format!("\x1b]52;{};?\x07", "c".repeat(300));
        for (text, question_marks) in [
            ("\x1b]52;c;?\x07", 0),
            ("\x1b]52;c;?\x1b[m", 0),
            ("\x1b]052;c;\0?\x07", 0),
            ("\x1b\0]5\x002;c;?\x1b\\", 0),
            ("\x1b\x1b[c]52;c;?\x07", 0),
            ("\u{9d}52;c;?\u{9c}", 0),
            (padded.as_str(), 0),
            ("\x1b]52;c;YQ==\x07why?\x1b[?25h", 2),
            ("\x1b]52;c;YQ==\x1b\\why?", 1),
            ("\x1b]0;52;why?\x07", 1),
            ("”52;why?", 1),
        ] {
            for at in 0..text.len() {
                let out = shown(text, at);
                assert_eq!(out.split(|byte| *byte == b'?').count() - 1, question_marks, "{text:?} at {at}");
                assert!(question_marks == 0 || out == text.as_bytes(), "{text:?} at {at}");
            }
        }
        assert_eq!(PendingQueries::default().register_query(1, b"\x1b]52;c;?\x07"), b"\x1b[c");
    }
}
