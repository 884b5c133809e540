//! Fuzzes the filter that makes a runner's output safe to print on a user's terminal.

use stratavore_cli::filter::{LogFilter, one_line};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "filter",
    about: "a runner's output in `stratavore logs`: no escape sequence but colour, however it is cut",
    form: Form::Text(&[
        "\x1b", "\x1b[", "\x1b]", "\x1bP", "\x1b_", "\x1b\\", "\x07", "\x18", "\u{9b}", "\u{9d}", "\u{90}",
        "\u{9c}", "31", ";", ":", "m", "?", "H", "\r", "\n", "\t", "\u{202e}", "é",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let halves = input.split_at(input.len() / 2);
    let coloured = filtered(&[input], true);
    assert_eq!(filtered(&[halves.0, halves.1], true), coloured, "splitting the input changes the output");
    let plain = filtered(&[input], false);
    assert!(plain.chars().all(is_harmless), "{plain:?}");
    let sequences = count_colour_sequences(&coloured);
    let line = one_line(&String::from_utf8_lossy(input));
    assert!(!line.chars().any(char::is_control), "{line:?}");
    let kinds = input
        .iter()
        .fold(0u64, |kinds, byte| if byte.is_ascii_control() { kinds | 1 << (byte % 64) } else { kinds });
    hash(&[sequences.min(3) as u8, u8::from(plain.is_empty())]) ^ kinds
}

fn filtered(pieces: &[&[u8]], colour: bool) -> String {
    let (mut filter, mut out) = (LogFilter::new(colour), Vec::new());
    pieces.iter().for_each(|piece| filter.push(piece, &mut out));
    filter.finish(&mut out);
    String::from_utf8(out).unwrap_or_else(|error| panic!("the output is not UTF-8: {error}"))
}

fn is_harmless(c: char) -> bool {
    !c.is_control() || c == '\n' || c == '\t'
}

/// Counts the colour sequences in `text`, and asserts that it has no other control characters than line feeds
/// and tabs.
fn count_colour_sequences(text: &str) -> usize {
    let mut parts = text.split('\x1b');
    assert!(parts.next().unwrap_or_default().chars().all(is_harmless), "{text:?}");
    let mut sequences = 0;
    for part in parts {
        let body = part.strip_prefix('[').and_then(|part| part.split_once('m'));
        let Some((parameters, rest)) = body else { panic!("not a colour sequence: {text:?}") };
        assert!(
            parameters.chars().all(|c| matches!(c, '0'..='9' | ';' | ':')),
            "bad colour parameters: {text:?}"
        );
        assert!(rest.chars().all(is_harmless), "{text:?}");
        sequences += 1;
    }
    sequences
}

fn examples() -> Vec<Vec<u8>> {
    [
        "\x1b[1;31mred\x1b[0m plain\r\n",
        "10%\r20%\r\n\x1b]0;title\x07text\x1b]52;c;ZXZpbA==\x1b\\",
        "\x1b[?1049h\x1b[2J\x1b[H\x1bPq\x1b\\\u{9b}31mé\u{9d}0;t\u{9c}",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
