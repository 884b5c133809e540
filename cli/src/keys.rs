//! Translates the names of keyboard keys into the bytes that a terminal sends for them. The CLI options `send --key` and `attach
//! --detach-keys` accept these names.

/// The named keys, with the bytes that xterm sends in its default modes.
const NAMED_KEYS: [(&str, &str); 34] = [
    ("enter", "\r"),
    ("return", "\r"),
    ("tab", "\t"),
    ("backtab", "\x1b[Z"),
    ("esc", "\x1b"),
    ("escape", "\x1b"),
    ("space", " "),
    ("backspace", "\x7f"),
    ("up", "\x1b[A"),
    ("down", "\x1b[B"),
    ("right", "\x1b[C"),
    ("left", "\x1b[D"),
    ("home", "\x1b[H"),
    ("end", "\x1b[F"),
    ("insert", "\x1b[2~"),
    ("delete", "\x1b[3~"),
    ("pageup", "\x1b[5~"),
    ("pagedown", "\x1b[6~"),
    ("f1", "\x1bOP"),
    ("f2", "\x1bOQ"),
    ("f3", "\x1bOR"),
    ("f4", "\x1bOS"),
    ("f5", "\x1b[15~"),
    ("f6", "\x1b[17~"),
    ("f7", "\x1b[18~"),
    ("f8", "\x1b[19~"),
    ("f9", "\x1b[20~"),
    ("f10", "\x1b[21~"),
    ("f11", "\x1b[23~"),
    ("f12", "\x1b[24~"),
    ("comma", ","),
    ("plus", "+"),
    ("minus", "-"),
    ("caret", "^"),
];

/// The keys that shell completion offers: all named keys, and a few examples with Ctrl and Alt.
pub(crate) fn completion_names() -> impl Iterator<Item = &'static str> {
    NAMED_KEYS.iter().map(|(name, _)| *name).chain(["ctrl-c", "ctrl-d", "ctrl-z", "alt-x"])
}

/// Returns the bytes for a key. `key` is a name, one character, `ctrl-X` (also `c-x`, `^X`) or `alt-KEY` (also `m-KEY`).
///
/// # Errors
/// Returns a message for the user when the key is unknown.
pub(crate) fn bytes_for_key(key: &str) -> Result<Vec<u8>, String> {
    let normalized = key.to_ascii_lowercase().replace('_', "-");
    if let Some((_, bytes)) = NAMED_KEYS.iter().find(|(name, _)| *name == normalized) {
        return Ok(bytes.as_bytes().to_vec());
    }
    let mut characters = key.chars();
    if let (Some(character), None) = (characters.next(), characters.next()) {
        return Ok(character.to_string().into_bytes());
    }
    // The prefix is matched in lower case, but the rest keeps its case.
    let after_prefix = |prefixes: &[&str]| {
        prefixes.iter().find_map(|prefix| normalized.strip_prefix(prefix).map(|_| &key[prefix.len()..]))
    };
    if let Some(rest) = after_prefix(&["ctrl-", "c-", "^"]) {
        return control_byte(rest).map(|byte| vec![byte]).ok_or_else(|| unknown_key_message(key));
    }
    if let Some(rest) = after_prefix(&["alt-", "meta-", "m-"]) {
        // A terminal sends Alt as an ESC byte before the key.
        let mut bytes_with_prefix = vec![0x1b];
        bytes_with_prefix.extend(bytes_for_key(rest)?);
        return Ok(bytes_with_prefix);
    }
    Err(unknown_key_message(key))
}

/// Returns the byte that `key` sends while Ctrl is held: 1 for `a`, 29 for `]`, 0 for `space`, 127 for `?`.
fn control_byte(key: &str) -> Option<u8> {
    match key.to_ascii_lowercase().as_str() {
        "space" | "@" => Some(0),
        "?" | "backspace" => Some(0x7f),
        single if single.len() == 1 => match single.as_bytes()[0] {
            letter @ b'a'..=b'z' => Some(letter - b'a' + 1),
            symbol @ b'['..=b'_' => Some(symbol - b'@'),
            _ => None,
        },
        _ => None,
    }
}

fn unknown_key_message(key: &str) -> String {
    format!("\"{key}\" is not a key; use enter, tab, esc, space, up, home, f5, ctrl-c, alt-x or a character")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_bytes() {
        let cases: [(&str, &[u8]); 15] = [
            ("enter", b"\r"),
            ("Enter", b"\r"),
            ("esc", b"\x1b"),
            ("UP", b"\x1b[A"),
            ("f5", b"\x1b[15~"),
            ("ctrl-c", b"\x03"),
            ("C-c", b"\x03"),
            ("^C", b"\x03"),
            ("ctrl-]", b"\x1d"),
            ("ctrl-\\", b"\x1c"),
            ("ctrl-space", b"\0"),
            ("alt-x", b"\x1bx"),
            ("alt-enter", b"\x1b\r"),
            ("x", b"x"),
            ("é", "é".as_bytes()),
        ];
        for (name, expected) in cases {
            assert_eq!(bytes_for_key(name).unwrap(), expected, "{name}");
        }
    }

    #[test]
    fn unknown_names_are_refused() {
        for name in ["", "enterr", "ctrl-", "ctrl-é", "ctrl-1x", "alt-", "hyper-x"] {
            assert!(bytes_for_key(name).is_err(), "{name}");
        }
    }

    #[test]
    fn every_completion_name_is_a_valid_key() {
        for name in completion_names() {
            assert!(bytes_for_key(name).is_ok(), "{name}");
        }
    }
}
