//! Splits a program's terminal output into tokens: text, control characters and complete escape sequences. The output can arrive
//! in chunks that are cut at any byte.
//!
//! The scanner holds back an unfinished token, so the terminal emulator that receives the tokens never sees half a sequence. A
//! snapshot of the emulator's screen and the held bytes together describe the terminal's state exactly.
//!
//! The scanner follows the state machine of the DEC terminals. Inside a sequence, CAN (0x18) and SUB (0x1a) abort the sequence,
//! ESC (0x1b) starts a new one, and other control characters take effect immediately. Bytes above 0x7f are text only outside of
//! sequences.
//!
//! A CSI sequence starts with `ESC [`. A *string* is a sequence with free-form content: OSC (`ESC ]`), DCS (`ESC P`), SOS
//! (`ESC X`), PM (`ESC ^`) or APC (`ESC _`). Control characters other than CAN, SUB and ESC are part of its content, but BEL
//! (0x07) ends an OSC.

/// The maximum length of a sequence other than a string. The longest legitimate ones, which set many colours, stay below 300
/// bytes.
const SEQUENCE_MAX: usize = 1024;

/// The maximum length of a string. A longer string, such as clipboard content or an image, produces no token.
const STRING_MAX: usize = 4096;

/// One element of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// Printable bytes. A valid UTF-8 character is never split between two tokens.
    Text(&'a [u8]),
    Control(u8),
    /// The bytes after ESC of a sequence that is neither CSI nor a string.
    Escape(&'a [u8]),
    /// The bytes after `ESC [`, including the final byte.
    Csi(&'a [u8]),
    /// The string's content, and whether BEL ended it.
    Osc(&'a [u8], bool),
    Dcs(&'a [u8]),
    Apc(&'a [u8]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Between tokens. "Ground" is the name of this state in the DEC state machine.
    Ground,
    /// Inside a multi-byte character.
    Utf8,
    Escape,
    Csi,
    Osc,
    Dcs,
    /// SOS, PM or APC.
    OtherString,
}

/// The state machine that splits output into tokens.
#[derive(Debug)]
pub(crate) struct Scanner {
    state: State,
    /// The bytes of the unfinished character or sequence, including the sequence's ESC.
    held: Vec<u8>,
    /// Whether the unfinished sequence has exceeded its maximum length. `held` is then only its beginning.
    overlong: bool,
}

impl Default for Scanner {
    fn default() -> Self {
        Self { state: State::Ground, held: Vec::new(), overlong: false }
    }
}

impl Scanner {
    /// Scans `input` and passes every complete token to `sink`, in order.
    pub(crate) fn scan(&mut self, input: &[u8], mut sink: impl FnMut(Token<'_>)) {
        let mut at = 0;
        while at < input.len() {
            at = match self.state {
                State::Ground => self.scan_ground(input, at, &mut sink),
                State::Utf8 => self.scan_character(input, at, &mut sink),
                _ => self.scan_sequence(input, at, &mut sink),
            };
        }
    }

    pub(crate) fn is_between_tokens(&self) -> bool {
        self.state == State::Ground
    }

    /// Returns the bytes of the unfinished token. If they are sent to another terminal after a snapshot of the screen, they put
    /// that terminal's parser into the same state as this scanner.
    #[must_use]
    pub(crate) fn unfinished_bytes(&self) -> Vec<u8> {
        if !self.overlong {
            return self.held.clone();
        }
        // Only the beginning of an overlong string was kept. Instead, return the start of a meaningless string of the same
        // kind (no command has the number 99999). The other terminal then ignores the rest of the string.
        match self.state {
            State::Osc => b"\x1b]99999;".to_vec(),
            State::Dcs => b"\x1bP99999z".to_vec(),
            State::OtherString => b"\x1b_".to_vec(),
            _ => self.held.clone(),
        }
    }

    /// Scans from position `at` while no token is unfinished. Like the other `scan_*` methods, it returns the position of the
    /// first byte that it has not consumed.
    fn scan_ground(&mut self, input: &[u8], at: usize, sink: &mut impl FnMut(Token<'_>)) -> usize {
        let byte = input[at];
        if byte == 0x1b {
            self.begin_sequence();
            return at + 1;
        }
        if is_control(byte) {
            sink(Token::Control(byte));
            return at + 1;
        }
        let end = at + text_length(&input[at..]);
        let unfinished_length =
            if end == input.len() { unfinished_character_length(&input[at..]) } else { 0 };
        if at < end - unfinished_length {
            sink(Token::Text(&input[at..end - unfinished_length]));
        }
        if unfinished_length > 0 {
            self.held.extend_from_slice(&input[end - unfinished_length..]);
            self.state = State::Utf8;
        }
        end
    }

    /// Completes a character whose first bytes came in an earlier chunk.
    fn scan_character(&mut self, input: &[u8], at: usize, sink: &mut impl FnMut(Token<'_>)) -> usize {
        let mut next = at;
        // Only a UTF-8 continuation byte (0b10xx_xxxx) can extend the character.
        if input[at] & 0xc0 == 0x80 {
            self.held.push(input[at]);
            next += 1;
            if unfinished_character_length(&self.held) == self.held.len() {
                return next;
            }
        }
        sink(Token::Text(&self.held));
        self.reset();
        next
    }

    fn scan_sequence(&mut self, input: &[u8], at: usize, sink: &mut impl FnMut(Token<'_>)) -> usize {
        let byte = input[at];
        match (self.state, byte) {
            (_, 0x18 | 0x1a) => self.reset(),
            (State::Osc, 0x07) => self.finish_sequence(sink, true),
            (_, 0x1b) => {
                self.finish_sequence(sink, false);
                self.begin_sequence();
            }
            (State::Osc | State::Dcs | State::OtherString, _) => return self.scan_string(input, at),
            (_, 0x00..=0x1f) => sink(Token::Control(byte)),
            (_, 0x7f..=0xff) => {}
            (State::Escape, _) => self.push_escape_byte(byte, sink),
            // The final byte of a CSI sequence.
            (_, 0x40..=0x7e) => {
                self.hold(byte, SEQUENCE_MAX);
                self.finish_sequence(sink, false);
            }
            _ => self.hold(byte, SEQUENCE_MAX),
        }
        at + 1
    }

    fn push_escape_byte(&mut self, byte: u8, sink: &mut impl FnMut(Token<'_>)) {
        self.hold(byte, SEQUENCE_MAX);
        // Bytes below 0x30 are *intermediate* bytes, after which the sequence continues.
        if byte < 0x30 {
            return;
        }
        self.state = match (self.held.len(), byte) {
            (2, b'[') => State::Csi,
            (2, b']') => State::Osc,
            (2, b'P') => State::Dcs,
            (2, b'X' | b'^' | b'_') => State::OtherString,
            _ => {
                if !self.overlong {
                    sink(Token::Escape(&self.held[1..]));
                }
                self.reset();
                return;
            }
        };
    }

    /// Consumes the bytes of an OSC, DCS or similar string, up to the next byte that might end it.
    fn scan_string(&mut self, input: &[u8], at: usize) -> usize {
        let might_end_string = |byte: &u8| matches!(byte, 0x07 | 0x18 | 0x1a | 0x1b);
        let length = input[at..].iter().position(might_end_string).unwrap_or(input.len() - at).max(1);
        let available = STRING_MAX.saturating_sub(self.held.len());
        self.held.extend_from_slice(&input[at..at + length.min(available)]);
        self.overlong |= length > available;
        at + length
    }

    fn hold(&mut self, byte: u8, max: usize) {
        if self.held.len() < max {
            self.held.push(byte);
        } else {
            self.overlong = true;
        }
    }

    fn begin_sequence(&mut self) {
        self.held.clear();
        self.held.push(0x1b);
        self.overlong = false;
        self.state = State::Escape;
    }

    /// Passes the held sequence to `sink` and resets the scanner. This is also called when an ESC arrives. That ESC completes a
    /// string, but any other unfinished sequence is dropped.
    fn finish_sequence(&mut self, sink: &mut impl FnMut(Token<'_>), ended_by_bel: bool) {
        if !self.overlong && self.held.len() >= 2 {
            let body = &self.held[2..];
            match self.state {
                State::Csi if body.last().is_some_and(|byte| (0x40..=0x7e).contains(byte)) => {
                    sink(Token::Csi(body))
                }
                State::Osc => sink(Token::Osc(body, ended_by_bel)),
                State::Dcs => sink(Token::Dcs(body)),
                State::OtherString if self.held[1] == b'_' => sink(Token::Apc(body)),
                _ => {}
            }
        }
        self.reset();
    }

    fn reset(&mut self) {
        self.held.clear();
        // Free the memory that a long string needed, because the scanner lives as long as the program runs.
        self.held.shrink_to(64);
        self.overlong = false;
        self.state = State::Ground;
    }
}

/// How many bytes come before the first control character.
fn text_length(bytes: &[u8]) -> usize {
    // `is_text` does not stop at the first control character, so the compiler can check all sixteen bytes with one vector
    // instruction.
    let is_text = |block: &&[u8; 16]| block.iter().fold(true, |all, byte| all & !is_control(*byte));
    let at = 16 * bytes.as_chunks().0.iter().take_while(is_text).count();
    at + bytes[at..].iter().take_while(|byte| !is_control(**byte)).count()
}

const fn is_control(byte: u8) -> bool {
    byte < 0x20 || byte == 0x7f
}

/// Length of an unfinished UTF-8 character at the end of `text` (0 if the last character is complete or invalid).
fn unfinished_character_length(text: &[u8]) -> usize {
    for bytes_present in 1..=text.len().min(3) {
        let byte = text[text.len() - bytes_present];
        let bytes_needed = match byte {
            0xc2..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf4 => 4,
            0x80..=0xbf => continue,
            _ => return 0,
        };
        return if bytes_present < bytes_needed { bytes_present } else { 0 };
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(chunks: &[&[u8]]) -> Vec<String> {
        let mut scanner = Scanner::default();
        let mut out: Vec<String> = Vec::new();
        for chunk in chunks {
            scanner.scan(chunk, |token| match token {
                Token::Apc(_) => {}
                Token::Text(text) => {
                    let text = String::from_utf8_lossy(text).into_owned();
                    match out.last_mut() {
                        Some(last) if last.starts_with("T:") => last.push_str(&text),
                        _ => out.push(format!("T:{text}")),
                    }
                }
                Token::Control(byte) => out.push(format!("C:{byte}")),
                Token::Escape(body) => out.push(format!("E:{}", String::from_utf8_lossy(body))),
                Token::Csi(body) => out.push(format!("[:{}", String::from_utf8_lossy(body))),
                Token::Osc(body, bel) => out.push(format!("]:{}:{bel}", String::from_utf8_lossy(body))),
                Token::Dcs(body) => out.push(format!("P:{}", String::from_utf8_lossy(body))),
            });
        }
        out
    }

    const SAMPLE: &[u8] = "a\u{e9}\u{1f600}b\r\n\x1b[1;31mred\x1b]2;title\x07\x1b]11;?\x1b\\\x1bP$q q\x1b\\\x1b(0\x1b7x\x1b[3\n4Hy".as_bytes();

    #[test]
    fn output_is_split_into_complete_tokens() {
        let expected = [
            "T:a\u{e9}\u{1f600}b",
            "C:13",
            "C:10",
            "[:1;31m",
            "T:red",
            "]:2;title:true",
            "]:11;?:false",
            "E:\\",
            "P:$q q",
            "E:\\",
            "E:(0",
            "E:7",
            "T:x",
            "C:10",
            "[:34H",
            "T:y",
        ];
        assert_eq!(tokens(&[SAMPLE]), expected);
    }

    #[test]
    fn chunking_changes_nothing() {
        let whole = tokens(&[SAMPLE]);
        for size in 1..SAMPLE.len() {
            let chunks: Vec<&[u8]> = SAMPLE.chunks(size).collect();
            assert_eq!(tokens(&chunks), whole, "chunks of {size}");
        }
    }

    #[test]
    fn an_overlong_string_uses_bounded_memory_and_produces_no_token() {
        let mut scanner = Scanner::default();
        scanner.scan(b"\x1b]52;c;", |_| {});
        for _ in 0..1000 {
            scanner.scan(&[b'A'; 1000], |token| panic!("{token:?}"));
        }
        assert!(scanner.held.len() <= STRING_MAX);
        assert_eq!(scanner.unfinished_bytes(), b"\x1b]99999;");
        let mut rest = Vec::new();
        scanner.scan(b"AA\x07after", |token| rest.push(format!("{token:?}")));
        assert_eq!(rest.len(), 1);
        assert!(scanner.unfinished_bytes().is_empty());
    }

    #[test]
    fn the_bytes_of_an_unfinished_token_can_be_read() {
        let mut scanner = Scanner::default();
        scanner.scan(b"text\x1b[1;3", |_| {});
        assert_eq!(scanner.unfinished_bytes(), b"\x1b[1;3");
        scanner.scan(b"1m\xe2\x82", |_| {});
        assert_eq!(scanner.unfinished_bytes(), b"\xe2\x82");
    }
}
