//! Parses the bytes from the keyboard into keys for the `top` dashboard. We do not use crossterm's event reader, because it keeps
//! a thread that reads stdin. That thread would steal input while the dashboard lends the terminal to the `attach` command, which
//! connects the terminal to a remote program.

/// In bracketed paste mode, the terminal puts pasted text between these two sequences.
const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// The limit for buffering a paste whose end has not arrived yet. Text beyond the limit is dropped.
const PASTE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    /// Ctrl with this letter, in lower case.
    Ctrl(char),
    /// Pasted text. The dashboard only inserts it into text fields, and never treats its characters as key presses.
    Paste(String),
    Enter,
    Esc,
    Tab,
    /// Shift+Tab.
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
    pending: Vec<u8>,
}

impl Decoder {
    /// Adds input, and returns the keys that it completes.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.pending.extend_from_slice(bytes);
        let (mut keys, mut parsed_bytes) = (Vec::new(), 0);
        while let Some((length, key)) = parse_key(&self.pending[parsed_bytes..]) {
            parsed_bytes += length;
            keys.extend(key);
        }
        self.pending.drain(..parsed_bytes);
        // Truncate an overlong paste, but keep its last bytes: they might be the beginning of `PASTE_END`.
        if self.pending.len() > PASTE_BYTES_MAX + PASTE_END.len() {
            self.pending.drain(PASTE_BYTES_MAX..self.pending.len() - PASTE_END.len());
        }
        keys
    }

    /// Whether the pending input is a lone ESC byte. That byte is either the Esc key or the start of an escape sequence, and only
    /// a timeout can tell which.
    pub(super) fn has_pending_esc(&self) -> bool {
        self.pending == b"\x1b"
    }

    /// Call this when no byte has arrived for a while. A pending ESC byte then becomes the Esc key.
    pub(super) fn on_timeout(&mut self) -> Option<Key> {
        self.has_pending_esc().then(|| {
            self.pending.clear();
            Key::Esc
        })
    }
}

/// Parses the first key in `bytes`, and returns the number of bytes consumed together with the key. The inner `Option` is `None`
/// if those bytes are not a known key. The whole result is `None` if more bytes are needed.
fn parse_key(bytes: &[u8]) -> Option<(usize, Option<Key>)> {
    if let Some(pasted) = bytes.strip_prefix(PASTE_START) {
        let end = pasted.windows(PASTE_END.len()).position(|window| window == PASTE_END)?;
        let text = String::from_utf8_lossy(&pasted[..end]).into_owned();
        return Some((PASTE_START.len() + end + PASTE_END.len(), Some(Key::Paste(text))));
    }
    let key = match bytes {
        [] | [0x1b] => return None,
        [0x1b, b'[' | b'O', rest @ ..] => {
            // Bytes in `0x20..0x40` are parameters, and the first other byte is the last byte of the sequence. The `+ 3` counts
            // that last byte and the two bytes before `rest`.
            let end = rest.iter().position(|byte| !(0x20..0x40).contains(byte))?;
            return Some((end + 3, parse_escape_sequence(&rest[..=end])));
        }
        [0x1b, ..] => Key::Esc,
        [b'\r' | b'\n', ..] => Key::Enter,
        [b'\t', ..] => Key::Tab,
        [0x08 | 0x7f, ..] => Key::Backspace,
        // Ctrl+A to Ctrl+Z send the bytes 1 to 26. Adding 0x60 gives the lower-case letter.
        [control @ 0..0x20, ..] => Key::Ctrl(char::from(control + 0x60)),
        [first_byte, ..] => {
            // In UTF-8, the number of leading 1 bits in the first byte is the length of a multi-byte character.
            let length = (first_byte.leading_ones() as usize).clamp(1, 4);
            let character =
                std::str::from_utf8(bytes.get(..length)?).ok().and_then(|text| text.chars().next());
            return Some(character.map_or((1, None), |character| (length, Some(Key::Char(character)))));
        }
    };
    Some((1, Some(key)))
}

/// Returns the key that an escape sequence stands for. `bytes` is the sequence without its first two bytes.
fn parse_escape_sequence(bytes: &[u8]) -> Option<Key> {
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
        for split_at in 0..bytes.len() {
            let mut decoder = Decoder::default();
            assert_eq!(
                [decoder.push(&bytes[..split_at]), decoder.push(&bytes[split_at..])].concat(),
                expected
            );
        }
    }
}
