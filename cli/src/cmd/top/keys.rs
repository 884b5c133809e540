//! Parses the bytes from the keyboard into keys for the `top` dashboard. We do not use crossterm's event reader: it keeps a thread that
//! reads stdin, which would steal input when the dashboard hands the terminal to `attach`.

/// In bracketed paste mode, the terminal puts pasted text between these two sequences.
const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// A longer paste is cut to this size.
const PASTE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    /// Ctrl with this letter, in lower case.
    Ctrl(char),
    /// A bracketed paste. It is only ever inserted into a text field, and never interpreted as keys.
    Paste(String),
    Enter,
    Esc,
    Tab,
    BackTab,
    Backspace,
    Up,
    Down,
    Left,
    Right,
    PageUp,
    PageDown,
    Home,
    End,
}

/// Turns input into keys, even if the bytes of one key arrive in several reads.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The bytes of a key or paste that is not complete yet.
    unfinished: Vec<u8>,
}

impl Decoder {
    /// Adds input, and returns the keys that it completes.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.unfinished.extend_from_slice(bytes);
        let (mut keys, mut parsed_bytes) = (Vec::new(), 0);
        while let Some((length, key)) = parse_key(&self.unfinished[parsed_bytes..]) {
            parsed_bytes += length;
            keys.extend(key);
        }
        self.unfinished.drain(..parsed_bytes);
        // Cut an overlong paste, but keep its last bytes: they may be the beginning of `PASTE_END`.
        if self.unfinished.len() > PASTE_BYTES_MAX + PASTE_END.len() {
            self.unfinished.drain(PASTE_BYTES_MAX..self.unfinished.len() - PASTE_END.len());
        }
        keys
    }

    /// Whether the pending input is a lone ESC byte. Only a timeout can tell the Esc key from the start of a sequence.
    pub(super) fn is_undecided(&self) -> bool {
        self.unfinished == b"\x1b"
    }

    /// Call this when no byte has arrived for a while. A pending ESC byte then becomes the Esc key.
    pub(super) fn on_timeout(&mut self) -> Option<Key> {
        self.is_undecided().then(|| {
            self.unfinished.clear();
            Key::Esc
        })
    }
}

/// Parses the first key in `bytes`. Returns its length in bytes, and the key unless it is unknown. Returns `None` if the key is
/// incomplete.
fn parse_key(bytes: &[u8]) -> Option<(usize, Option<Key>)> {
    if let Some(pasted) = bytes.strip_prefix(PASTE_START) {
        let end = pasted.windows(PASTE_END.len()).position(|window| window == PASTE_END)?;
        let text = String::from_utf8_lossy(&pasted[..end]).into_owned();
        return Some((PASTE_START.len() + end + PASTE_END.len(), Some(Key::Paste(text))));
    }
    let key = match bytes {
        [] | [0x1b] => return None,
        [0x1b, b'[' | b'O', rest @ ..] => {
            // The first byte that is not a parameter ends the sequence. The length adds that byte and the two before `rest`.
            let end = rest.iter().position(|byte| !(0x20..0x40).contains(byte))?;
            return Some((end + 3, key_of_sequence(&rest[..=end])));
        }
        [0x1b, ..] => Key::Esc,
        [b'\r' | b'\n', ..] => Key::Enter,
        [b'\t', ..] => Key::Tab,
        [0x08 | 0x7f, ..] => Key::Backspace,
        [control @ 0..0x20, ..] => Key::Ctrl(char::from(control + 0x60)),
        [lead, ..] => {
            // The leading ones of the first UTF-8 byte give the length of the character.
            let length = (lead.leading_ones() as usize).clamp(1, 4);
            let letter = std::str::from_utf8(bytes.get(..length)?).ok().and_then(|text| text.chars().next());
            return Some(letter.map_or((1, None), |letter| (length, Some(Key::Char(letter)))));
        }
    };
    Some((1, Some(key)))
}

/// The key for an escape sequence, given without its first two bytes.
fn key_of_sequence(bytes: &[u8]) -> Option<Key> {
    Some(match bytes {
        b"A" => Key::Up,
        b"B" => Key::Down,
        b"C" => Key::Right,
        b"D" => Key::Left,
        b"Z" => Key::BackTab,
        b"5~" => Key::PageUp,
        b"6~" => Key::PageDown,
        b"H" | b"1~" | b"7~" => Key::Home,
        b"F" | b"4~" | b"8~" => Key::End,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_the_same_wherever_the_input_is_split() {
        let bytes = "a\x1b[Bü\x1b[1;5C\x1b[200~K\ry\x1b[201~\x03\x1bq\r".as_bytes();
        let paste = Key::Paste("K\ry".into());
        let expected = [
            Key::Char('a'),
            Key::Down,
            Key::Char('ü'),
            paste,
            Key::Ctrl('c'),
            Key::Esc,
            Key::Char('q'),
            Key::Enter,
        ];
        for cut in 0..bytes.len() {
            let mut decoder = Decoder::default();
            assert_eq!([decoder.push(&bytes[..cut]), decoder.push(&bytes[cut..])].concat(), expected);
        }
    }
}
