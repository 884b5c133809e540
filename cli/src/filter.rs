//! Makes the output of a runner safe to print on a terminal. Only printable text, newlines, tabs and colour sequences (SGR) pass.
//!
//! The filter is a state machine over bytes, so it recognises a sequence even if it is split between two chunks. Control strings
//! (OSC, DCS, APC, PM, SOS) are dropped whole, because some terminals answer or execute them. A carriage return that does not end
//! a line becomes a newline, so that a progress bar stays readable.
//!
//! The abbreviations are those of ECMA-48. A CSI sequence begins with `ESC [`, and SGR is the CSI sequence that ends with `m`. ST
//! is the string terminator `ESC \`. The C1 controls, U+0080 to U+009F, are one-character forms of such escapes. The filter
//! recognises a control string whether it begins with ESC or with a C1 control.

/// Longest SGR sequence that is passed on; those in real use are under 30 bytes.
const SGR_BYTES_MAX: usize = 64;

/// A control string of more characters than this is assumed to be unterminated. What follows is treated as plain text.
const STRING_CHARS_MAX: usize = 1024 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// In plain text, outside any sequence.
    Ground,
    /// Just after ESC.
    Escape,
    /// After ESC and an intermediate byte, as in charset selection. One final byte follows.
    EscapeIntermediate,
    /// Inside a CSI sequence that might still turn out to be SGR.
    Csi,
    /// Inside a CSI sequence that is too long or malformed. It is skipped up to its final byte.
    CsiIgnored,
    /// Inside an OSC string, which ends with BEL or ST. A newline also ends it, because a valid OSC string has only one line.
    Osc,
    /// Inside a DCS, APC, PM or SOS string, which ends with ST. A newline also ends it, so that a string that was started by
    /// accident hides only the rest of its line.
    OtherString,
}

/// The filter of one output stream.
#[derive(Debug)]
pub struct LogFilter {
    state: State,
    /// Whether SGR sequences pass.
    colour: bool,
    /// The parameters of the current CSI sequence so far.
    csi_parameters: Vec<u8>,
    /// How many characters of the current control string have been skipped.
    skipped_string_chars: usize,
    utf8: Utf8Decoder,
    /// Whether nothing has been printed since the last newline.
    line_empty: bool,
    /// Whether a carriage return has followed text on this line. It becomes a newline if more text follows.
    return_pending: bool,
    /// Whether the last SGR sequence that passed was not a reset, so that a colour might be on.
    sgr_active: bool,
}

impl LogFilter {
    /// A filter at the start of a stream; without `colour` SGR sequences are dropped too.
    pub fn new(colour: bool) -> Self {
        Self {
            state: State::Ground,
            colour,
            csi_parameters: Vec::new(),
            skipped_string_chars: 0,
            utf8: Utf8Decoder::default(),
            line_empty: true,
            return_pending: false,
            sgr_active: false,
        }
    }

    /// Filters the next chunk into `out`.
    pub fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        for &byte in chunk {
            for ch in self.utf8.push(byte).into_iter().flatten() {
                self.process(ch, out);
            }
        }
    }

    /// Ends the stream. An incomplete character becomes U+FFFD, and a colour that is still on is switched off.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        if self.utf8.take_incomplete() {
            self.process(char::REPLACEMENT_CHARACTER, out);
        }
        if self.sgr_active {
            out.extend_from_slice(b"\x1b[0m");
            self.sgr_active = false;
        }
        self.state = State::Ground;
        self.csi_parameters.clear();
    }

    fn process(&mut self, ch: char, out: &mut Vec<u8>) {
        // As in a real terminal, ESC, CAN (0x18), SUB (0x1a) and these C1 controls abort the current sequence in every state.
        match ch {
            '\x1b' => return self.enter(State::Escape),
            '\x18' | '\x1a' => return self.enter(State::Ground),
            '\u{9b}' => return self.enter(State::Csi),
            '\u{9d}' => return self.enter(State::Osc),
            '\u{90}' | '\u{98}' | '\u{9e}' | '\u{9f}' => return self.enter(State::OtherString),
            '\u{9c}' => return self.enter(State::Ground),
            _ => {}
        }
        match self.state {
            State::Ground => self.process_ground(ch, out),
            State::Escape => self.process_escape(ch, out),
            State::EscapeIntermediate => match ch {
                '\x20'..='\x2f' => {}
                '\0'..='\x1f' => self.process_ground(ch, out),
                _ => self.enter(State::Ground),
            },
            State::Csi => self.process_csi(ch, out),
            State::CsiIgnored => match ch {
                '\x40'..='\x7e' => self.enter(State::Ground),
                '\0'..='\x1f' => self.process_ground(ch, out),
                _ => {}
            },
            State::Osc | State::OtherString => match ch {
                '\x07' if self.state == State::Osc => self.enter(State::Ground),
                '\n' => {
                    self.enter(State::Ground);
                    self.process_ground(ch, out);
                }
                _ => self.skip_string_char(),
            },
        }
    }

    fn enter(&mut self, state: State) {
        self.state = state;
        self.csi_parameters.clear();
        self.skipped_string_chars = 0;
    }

    fn skip_string_char(&mut self) {
        self.skipped_string_chars += 1;
        if self.skipped_string_chars > STRING_CHARS_MAX {
            self.enter(State::Ground);
        }
    }

    fn process_escape(&mut self, ch: char, out: &mut Vec<u8>) {
        match ch {
            '[' => self.enter(State::Csi),
            ']' => self.enter(State::Osc),
            'P' | 'X' | '^' | '_' => self.enter(State::OtherString),
            '\x20'..='\x2f' => self.enter(State::EscapeIntermediate),
            // Terminals execute a control character inside a sequence, and then continue the sequence.
            '\0'..='\x1f' => self.process_ground(ch, out),
            _ => self.enter(State::Ground),
        }
    }

    fn process_csi(&mut self, ch: char, out: &mut Vec<u8>) {
        match ch {
            '0'..='9' | ';' | ':' if self.csi_parameters.len() < SGR_BYTES_MAX => {
                self.csi_parameters.push(ch as u8)
            }
            'm' => {
                if self.colour {
                    out.extend_from_slice(b"\x1b[");
                    out.extend_from_slice(&self.csi_parameters);
                    out.push(b'm');
                    self.sgr_active = !matches!(self.csi_parameters.as_slice(), b"" | b"0" | b"00");
                }
                self.enter(State::Ground);
            }
            '\x40'..='\x7e' => self.enter(State::Ground),
            '\0'..='\x1f' => self.process_ground(ch, out),
            _ => self.enter(State::CsiIgnored),
        }
    }

    fn process_ground(&mut self, ch: char, out: &mut Vec<u8>) {
        match ch {
            '\n' => {
                self.return_pending = false;
                self.line_empty = true;
                out.push(b'\n');
            }
            '\r' => self.return_pending = !self.line_empty,
            '\t' => self.print('\t', out),
            _ if is_printable(ch) => self.print(ch, out),
            _ => {}
        }
    }

    fn print(&mut self, ch: char, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.return_pending) {
            out.push(b'\n');
        }
        self.line_empty = false;
        out.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

/// Whether a character is neither a control (C0, DEL, C1) nor a bidirectional mark that reorders the displayed text.
fn is_printable(ch: char) -> bool {
    !ch.is_control() && !matches!(ch, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `text` on one line and without control characters. It is used for names, commands and reasons in tables and messages.
pub fn one_line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for ch in text.trim_end().chars() {
        match ch {
            '\n' | '\t' => out.push(' '),
            _ if is_printable(ch) => out.push(ch),
            _ => {}
        }
    }
    out
}

/// Decodes UTF-8 byte by byte. Invalid bytes become U+FFFD.
#[derive(Debug, Default)]
struct Utf8Decoder {
    bytes: [u8; 4],
    len: usize,
    /// The length of the character being decoded; 0 between characters.
    expected_len: usize,
}

impl Utf8Decoder {
    /// Adds a byte. Returns two characters if the byte interrupts a sequence: U+FFFD for the broken sequence, and then the byte's
    /// own character.
    fn push(&mut self, byte: u8) -> [Option<char>; 2] {
        if self.expected_len > 0 {
            if byte & 0xc0 == 0x80 {
                self.bytes[self.len] = byte;
                self.len += 1;
                return [self.take_if_complete(), None];
            }
            self.expected_len = 0;
            return [Some(char::REPLACEMENT_CHARACTER), self.start_char(byte)];
        }
        [self.start_char(byte), None]
    }

    fn start_char(&mut self, byte: u8) -> Option<char> {
        self.expected_len = match byte {
            0x00..=0x7f => return Some(char::from(byte)),
            0xc2..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf4 => 4,
            _ => return Some(char::REPLACEMENT_CHARACTER),
        };
        self.bytes[0] = byte;
        self.len = 1;
        None
    }

    fn take_if_complete(&mut self) -> Option<char> {
        if self.len < self.expected_len {
            return None;
        }
        self.expected_len = 0;
        let text = std::str::from_utf8(&self.bytes[..self.len]).ok();
        Some(text.and_then(|t| t.chars().next()).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    /// Discards a partly decoded character, and returns whether there was one.
    fn take_incomplete(&mut self) -> bool {
        std::mem::take(&mut self.expected_len) > 0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filtered(chunks: &[&[u8]], colour: bool) -> String {
        let mut filter = LogFilter::new(colour);
        let mut out = Vec::new();
        for chunk in chunks {
            filter.push(chunk, &mut out);
        }
        filter.finish(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn text_and_colour_pass_and_other_sequences_are_dropped() {
        let cases: [(&str, &str); 14] = [
            ("plain\ttext\r\n", "plain\ttext\n"),
            ("\x1b[1;31mred\x1b[0m", "\x1b[1;31mred\x1b[0m"),
            ("\x1b[38:2::1:2:3mx\x1b[m", "\x1b[38:2::1:2:3mx\x1b[m"),
            ("a\x1b[2Jb\x1b[Hc\x1b[?1049hd", "abcd"),
            ("a\x1b]0;title\x07b\x1b]52;c;ZXZpbA==\x1b\\c", "abc"),
            ("a\x1bP+q544e\x1b\\b\x1b_Gpayload\x1b\\c\x1b^pm\x1b\\d\x1bXsos\x1b\\e", "abcde"),
            ("a\u{9b}31mb\u{9d}0;t\u{9c}c\u{90}x\u{9c}d", "a\x1b[31mbcd\x1b[0m"),
            ("a\x08\x07\x0b\x0c\x7fb", "ab"),
            ("\x1b(Ba\x1b=b\x1b>c\x1bMd", "abcd"),
            ("10%\r20%\r\ndone", "10%\n20%\ndone"),
            ("\x1b[?2004h$ ls\r\n\x1b[?2004l\rfile\r\n", "$ ls\nfile\n"),
            ("\x1b[>4;2ma\x1b[?1mb", "ab"),
            ("x\u{202e}y", "xy"),
            ("ünïcödé 日本 🦀", "ünïcödé 日本 🦀"),
        ];
        for (input, expected) in cases {
            assert_eq!(filtered(&[input.as_bytes()], true), expected, "{input:?}");
        }
    }

    #[test]
    fn without_colour_no_escape_is_left() {
        assert_eq!(filtered(&[b"\x1b[31mred\x1b[0m"], false), "red");
    }

    #[test]
    fn colour_is_switched_off_at_the_end() {
        assert_eq!(filtered(&[b"\x1b[31mred"], true), "\x1b[31mred\x1b[0m");
    }

    #[test]
    fn invalid_utf8_becomes_the_replacement_character() {
        assert_eq!(filtered(&[b"a\xffb\xc3"], true), "a\u{fffd}b\u{fffd}");
        assert_eq!(filtered(&[b"\x9b31m"], true), "\u{fffd}31m");
    }

    #[test]
    fn one_line_replaces_line_breaks_and_removes_controls() {
        assert_eq!(one_line("a\nb\tc\x1b[31md\r\n"), "a b c[31md");
    }

    /// Whether ESC occurs only at the start of a complete SGR sequence, and the only other controls are newline and tab.
    fn is_clean(text: &str) -> bool {
        let mut rest = text;
        while let Some(at) = rest.find(|c: char| c.is_control() && c != '\n' && c != '\t') {
            let Some(tail) = rest[at..].strip_prefix("\x1b[") else { return false };
            let end = tail.find(|c: char| !matches!(c, '0'..='9' | ';' | ':'));
            match end {
                Some(end) if tail[end..].starts_with('m') => rest = &tail[end..],
                _ => return false,
            }
        }
        true
    }

    /// Generates random bytes mixed with fragments of escape sequences, because random bytes alone rarely form a sequence.
    fn input_piece() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            any::<Vec<u8>>(),
            prop::sample::select(vec![
                "\x1b", "\x1b[", "[", "]", "31", ";", ":", "m", "\x1b]0;", "\x07", "\x1b\\", "\x1bP",
                "\x1b_", "?", "\u{9b}", "\u{9d}", "\u{90}", "\u{9c}", "\r", "\n", "\t", "\x18", "text", "é",
                "\x1b(", "B",
            ])
            .prop_map(|s| s.as_bytes().to_vec()),
        ]
    }

    proptest! {
        #[test]
        fn only_colour_sequences_pass_for_any_input(pieces in prop::collection::vec(input_piece(), 0..40)) {
            let bytes = pieces.concat();
            prop_assert!(is_clean(&filtered(&[&bytes], true)));
            prop_assert!(!filtered(&[&bytes], false).contains('\x1b'));
        }

        #[test]
        fn chunking_changes_nothing(pieces in prop::collection::vec(input_piece(), 0..20), at in any::<prop::sample::Index>()) {
            let bytes = pieces.concat();
            let at = at.index(bytes.len() + 1);
            prop_assert_eq!(filtered(&[&bytes[..at], &bytes[at..]], true), filtered(&[&bytes], true));
        }
    }
}
