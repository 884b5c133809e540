//! Finds the detach keys in the input of `stratavore attach`, and separates them from the bytes to forward to the remote program.
//! The first detach key is called the *prefix*. While a question from a coding agent (such as Claude Code) is shown, the prefix
//! followed by a digit selects an answer.
//!
//! The remote program can switch the user's terminal to a keyboard protocol that reports Ctrl-] as an escape sequence (kitty's
//! `CSI 93;5u`, xterm's `CSI 27;5;93~`). These sequences also count as Ctrl-].

use crate::keys;

/// Ctrl-] then d.
pub(crate) const DEFAULT_KEYS: &str = "ctrl-],d";

/// The longest escape sequence that is parsed as one key.
const SEQUENCE_BYTES_MAX: usize = 24;

/// The modifier bit for Ctrl in the keyboard protocols.
const MODIFIER_CONTROL: u32 = 4;
/// The modifier bits for Caps Lock and Num Lock, which are ignored.
const MODIFIER_LOCKS: u32 = 64 | 128;

/// The markers that a terminal sends around pasted text, if the remote program has enabled *bracketed paste* mode.
const PASTE_START: [u8; 6] = *b"\x1b[200~";
const PASTE_END: [u8; 6] = *b"\x1b[201~";

/// Parses the input of one attached terminal.
#[derive(Debug)]
pub(crate) struct DetachParser {
    /// The detach keys, each as one ASCII byte.
    keys: Vec<u8>,
    /// How many of the detach keys have been typed so far.
    matched: usize,
    /// The bytes of the matched keys. They are forwarded if the remaining detach keys do not follow.
    held: Vec<u8>,
    /// The last six bytes, kept because a paste marker may be split between two reads.
    recent_bytes: [u8; 6],
    /// Whether the input is inside a bracketed paste, where detach keys have no effect.
    pasting: bool,
    /// The number of answers to choose from. After the prefix, the digits from 1 to this number select an answer.
    answer_count: u8,
    /// The index of the answer that the user has selected.
    selected_answer: Option<u8>,
}

/// The result of parsing typed bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ParsedInput {
    /// The bytes to send to the remote program.
    pub(crate) forward: Vec<u8>,
    /// Whether the detach keys were typed. Any input after them is dropped.
    pub(crate) detach: bool,
}

impl DetachParser {
    /// Parses the value of `--detach-keys`, a comma-separated list of key names.
    ///
    /// # Errors
    /// A message for the user if a name is not a usable key.
    pub(crate) fn new(keys: &str) -> Result<Self, String> {
        let mut parsed = Vec::new();
        for name in keys.split(',') {
            match keys::bytes_for_key(name.trim())?.as_slice() {
                [byte] if byte.is_ascii() && *byte != 0x1b => parsed.push(*byte),
                _ => return Err(format!("\"{name}\" cannot be a detach key; use a character or ctrl-X")),
            }
        }
        Ok(Self {
            keys: parsed,
            matched: 0,
            held: Vec::new(),
            recent_bytes: [0; 6],
            pasting: false,
            answer_count: 0,
            selected_answer: None,
        })
    }

    /// Parses the next chunk of input.
    pub(crate) fn push(&mut self, typed: &[u8]) -> ParsedInput {
        let mut forward = Vec::with_capacity(typed.len());
        let mut rest = typed;
        while !rest.is_empty() {
            let (bytes, key) = next_key(rest);
            rest = &rest[bytes.len()..];
            if self.pasting {
                forward.extend_from_slice(bytes);
            } else if self.handle_key(bytes, key, &mut forward) {
                // No timeout has occurred; the call only resets the parser and takes the held bytes.
                let held = self.on_timeout();
                // Pasted text must not detach, but a paste does not always have markers. If more text follows the detach keys in
                // the same read, the input was probably pasted. An escape sequence or another prefix does not count as text.
                let text_follows = rest.first().is_some_and(|next| ![0x1b, self.keys[0]].contains(next));
                // A single extra byte is probably not a paste, but a key that the user has hit by accident.
                let has_one_extra_byte = forward.len() + rest.len() == 1;
                if !text_follows || has_one_extra_byte {
                    return ParsedInput { forward, detach: true };
                }
                forward.extend(held.iter().chain(bytes));
            }
            self.recent_bytes.rotate_left(1);
            self.recent_bytes[5] = bytes[0];
            self.pasting =
                self.recent_bytes == PASTE_START || (self.pasting && self.recent_bytes != PASTE_END);
        }
        ParsedInput { forward, detach: false }
    }

    /// Sets the number of answers that a new question offers. If the prefix has already been typed, it is discarded, because it
    /// was not meant for this question.
    pub(crate) fn set_answer_count(&mut self, count: u8) {
        (self.answer_count, self.matched) = (count, 0);
        self.held.clear();
    }

    /// Takes the index of the selected answer, which is 0 for the digit 1.
    pub(crate) fn take_selected_answer(&mut self) -> Option<u8> {
        self.selected_answer.take()
    }

    /// Whether [`Self::on_timeout`] would change something.
    pub(crate) fn needs_timeout(&self) -> bool {
        self.matched > 0 || self.pasting
    }

    /// Call this when no input has arrived for a while. It ends a paste, and returns the held bytes for the caller to forward.
    pub(crate) fn on_timeout(&mut self) -> Vec<u8> {
        (self.matched, self.pasting) = (0, false);
        std::mem::take(&mut self.held)
    }

    /// Handles one key, and returns true if it completes the detach keys.
    fn handle_key(&mut self, bytes: &[u8], key: Key, forward: &mut Vec<u8>) -> bool {
        let Key::Pressed(key) = key else {
            // This is a key release. If the key press before it was held back, hold the release back too.
            if self.matched == 0 {
                forward.extend_from_slice(bytes)
            } else {
                self.held.extend_from_slice(bytes)
            }
            return false;
        };
        if key == Some(self.keys[self.matched]) {
            self.matched += 1;
            if self.matched == self.keys.len() {
                return true;
            }
            self.held.extend_from_slice(bytes);
            return false;
        }
        let answer_index =
            key.and_then(|key| key.checked_sub(b'1')).filter(|index| *index < self.answer_count);
        if self.matched == 1 && answer_index.is_some() {
            self.selected_answer = answer_index;
            // Setting the same count again discards the prefix.
            self.set_answer_count(self.answer_count);
            return false;
        }
        let prefix_typed_twice = self.matched == 1 && key == Some(self.keys[0]);
        forward.append(&mut self.held);
        self.matched = 0;
        if prefix_typed_twice {
            // Typing the prefix twice sends it once, so that the user can still send this key to the remote program.
            return false;
        }
        if key == Some(self.keys[0]) && self.keys.len() > 1 {
            self.matched = 1;
            self.held.extend_from_slice(bytes);
        } else {
            forward.extend_from_slice(bytes);
        }
        false
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Key {
    /// Holds the byte that a terminal without a keyboard protocol would have sent for this key, or `None` if no single byte
    /// stands for it.
    Pressed(Option<u8>),
    Released,
}

/// Returns the bytes of the first key in `typed`, and the key. The bytes are a single byte, or a whole escape sequence of a
/// keyboard protocol.
fn next_key(typed: &[u8]) -> (&[u8], Key) {
    if let Some(length) = sequence_length(typed)
        && let Some(key) = parse_key_sequence(&typed[2..length])
    {
        return (&typed[..length], key);
    }
    (&typed[..1], Key::Pressed(Some(typed[0])))
}

/// The length of the CSI sequence (`ESC [ …`) at the start of `typed`, if it is complete and ends in `u` or `~`.
fn sequence_length(typed: &[u8]) -> Option<usize> {
    let body = typed.strip_prefix(b"\x1b[")?;
    let end = body.iter().take(SEQUENCE_BYTES_MAX).position(|b| !matches!(b, b'0'..=b'9' | b';' | b':'))?;
    // The 3 counts `ESC [` and the final byte.
    matches!(body[end], b'u' | b'~').then_some(end + 3)
}

/// Parses the body of a key sequence: `<code>[:…][;<modifiers>[:<event>]][;…]u` or `27;<modifiers>;<code>~`. Event 3 is a
/// release.
fn parse_key_sequence(body: &[u8]) -> Option<Key> {
    let (final_byte, parameters) = body.split_last()?;
    let text = std::str::from_utf8(parameters).ok()?;
    let fields: Vec<Vec<u32>> =
        text.split(';').map(|field| field.split(':').map(|n| n.parse().unwrap_or(0)).collect()).collect();
    let number =
        |field: usize, subfield: usize| fields.get(field).and_then(|numbers| numbers.get(subfield)).copied();
    let (code, modifiers, event) = match final_byte {
        b'u' => (number(0, 0)?, number(1, 0).unwrap_or(1), number(1, 1).unwrap_or(1)),
        b'~' if number(0, 0) == Some(27) => (number(2, 0)?, number(1, 0)?, 1),
        _ => return None,
    };
    if event == 3 {
        return Some(Key::Released);
    }
    // The protocols send the modifier bits plus 1.
    let modifier_bits = modifiers.saturating_sub(1) & !MODIFIER_LOCKS;
    let code = u8::try_from(code).ok().filter(u8::is_ascii);
    Some(Key::Pressed(match (modifier_bits, code) {
        (0, code) => code,
        (MODIFIER_CONTROL, Some(code)) => Some(code & 0x1f),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(forward: &[u8], detach: bool) -> ParsedInput {
        ParsedInput { forward: forward.to_vec(), detach }
    }

    fn parser() -> DetachParser {
        DetachParser::new(DEFAULT_KEYS).unwrap()
    }

    #[test]
    fn the_detach_keys_work_in_one_read_and_split_over_two() {
        assert_eq!(parser().push(b"ab\x1dd"), parsed(b"ab", true));
        let mut split = parser();
        assert_eq!(split.push(b"x\x1d"), parsed(b"x", false));
        assert_eq!(split.push(b"d"), parsed(b"", true));
    }

    #[test]
    fn another_key_after_the_prefix_sends_both() {
        let mut parser = parser();
        assert_eq!(parser.push(b"\x1dx"), parsed(b"\x1dx", false));
        assert_eq!(parser.push(b"d"), parsed(b"d", false));
    }

    #[test]
    fn the_prefix_alone_is_sent_after_a_pause() {
        let mut parser = parser();
        parser.push(b"\x1d");
        assert!(parser.needs_timeout());
        assert_eq!(parser.on_timeout(), b"\x1d");
        assert_eq!(parser.push(b"d"), parsed(b"d", false));
    }

    #[test]
    fn pasted_text_does_not_detach() {
        let mut parser = parser();
        assert_eq!(parser.push(b"no\x1dd marks"), parsed(b"no\x1dd marks", false));
        for byte in b"\x1b[200~a\x1d\x1d\x1dd\x1b[201~".chunks(1) {
            assert_eq!(parser.push(byte), parsed(byte, false));
        }
        assert_eq!(parser.push(b"\x1dd"), parsed(b"", true));
    }

    #[test]
    fn the_detach_keys_are_recognised_a_second_time() {
        let mut parser = parser();
        assert!(parser.push(b"\x1dd").detach);
        assert!(!parser.push(b"x").detach);
        assert!(parser.push(b"\x1dd").detach);
    }

    #[test]
    fn typing_the_prefix_twice_sends_it_once() {
        let mut parser = parser();
        assert_eq!(parser.push(b"\x1d\x1d"), parsed(b"\x1d", false));
        assert_eq!(parser.push(b"d"), parsed(b"d", false));
    }

    #[test]
    fn escape_and_arrow_keys_are_forwarded_without_delay() {
        assert_eq!(parser().push(b"\x1b"), parsed(b"\x1b", false));
        assert_eq!(parser().push(b"\x1b[A\x1b[3~"), parsed(b"\x1b[A\x1b[3~", false));
    }

    #[test]
    fn keyboard_protocols_are_understood() {
        assert_eq!(parser().push(b"\x1b[93;5ud"), parsed(b"", true));
        assert_eq!(parser().push(b"\x1b[93;133u\x1b[93;5:3u\x1b[100u"), parsed(b"", true));
        assert_eq!(parser().push(b"\x1b[27;5;93~\x1b[100;1u"), parsed(b"", true));
        assert_eq!(parser().push(b"\x1b[97;5u"), parsed(b"\x1b[97;5u", false));
        assert_eq!(parser().push(b"\x1b[93;6ud"), parsed(b"\x1b[93;6ud", false));
    }

    #[test]
    fn other_keys_can_be_chosen() {
        let mut docker = DetachParser::new("ctrl-p,ctrl-q").unwrap();
        assert_eq!(docker.push(b"a\x10b"), parsed(b"a\x10b", false));
        assert_eq!(docker.push(b"\x10\x11"), parsed(b"", true));
        let mut single = DetachParser::new("ctrl-q").unwrap();
        assert_eq!(single.push(b"ab\x11"), parsed(b"ab", true));
        for bad in ["", "up", "esc", "ctrl-],", "é"] {
            assert!(DetachParser::new(bad).is_err(), "{bad}");
        }
    }
}
