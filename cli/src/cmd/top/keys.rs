//! Parses keyboard bytes into keys. A library's reader would keep a thread on stdin, which `attach` needs for itself.

const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// Of a longer paste the rest is dropped.
const PASTE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    /// With a letter in lower case.
    Ctrl(char),
    /// Text for a field, and never commands.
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

#[derive(Debug, Default)]
pub(super) struct Decoder {
    unfinished: Vec<u8>,
}

impl Decoder {
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.unfinished.extend_from_slice(bytes);
        let (mut keys, mut at) = (Vec::new(), 0);
        while let Some((length, key)) = first(&self.unfinished[at..]) {
            at += length;
            keys.extend(key);
        }
        self.unfinished.drain(..at);
        if self.unfinished.len() > PASTE_BYTES_MAX + PASTE_END.len() {
            self.unfinished.drain(PASTE_BYTES_MAX..self.unfinished.len() - PASTE_END.len());
        }
        keys
    }

    /// Whether the last byte may be Esc or the start of another key; only a pause tells.
    pub(super) fn is_undecided(&self) -> bool {
        self.unfinished == b"\x1b"
    }

    /// Nothing has followed for a while.
    pub(super) fn pause(&mut self) -> Option<Key> {
        self.is_undecided().then(|| {
            self.unfinished.clear();
            Key::Esc
        })
    }
}

/// The length of the first key, and the key if it is a known one; `None` while it is incomplete.
fn first(bytes: &[u8]) -> Option<(usize, Option<Key>)> {
    if let Some(pasted) = bytes.strip_prefix(PASTE_START) {
        let end = pasted.windows(PASTE_END.len()).position(|window| window == PASTE_END)?;
        let text = String::from_utf8_lossy(&pasted[..end]).into_owned();
        return Some((PASTE_START.len() + end + PASTE_END.len(), Some(Key::Paste(text))));
    }
    let key = match bytes {
        [] | [0x1b] => return None,
        [0x1b, b'[' | b'O', rest @ ..] => {
            let end = rest.iter().position(|byte| !(0x20..0x40).contains(byte))?;
            return Some((end + 3, sequence(&rest[..=end])));
        }
        [0x1b, ..] => Key::Esc,
        [b'\r' | b'\n', ..] => Key::Enter,
        [b'\t', ..] => Key::Tab,
        [0x08 | 0x7f, ..] => Key::Backspace,
        [control @ 0..0x20, ..] => Key::Ctrl(char::from(control + 0x60)),
        [lead, ..] => {
            let length = (lead.leading_ones() as usize).clamp(1, 4);
            let letter = std::str::from_utf8(bytes.get(..length)?).ok().and_then(|text| text.chars().next());
            return Some(letter.map_or((1, None), |letter| (length, Some(Key::Char(letter)))));
        }
    };
    Some((1, Some(key)))
}

fn sequence(bytes: &[u8]) -> Option<Key> {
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
    fn keys_are_the_same_wherever_the_bytes_are_cut() {
        let bytes = "a\x1b[Bü\x1b[1;5C\x1b[200~K\ry\x1b[201~\x03\x1bq\r".as_bytes();
        let paste = Key::Paste("K\ry".into());
        let meant = [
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
            assert_eq!([decoder.push(&bytes[..cut]), decoder.push(&bytes[cut..])].concat(), meant);
        }
    }
}
