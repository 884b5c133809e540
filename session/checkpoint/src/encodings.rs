//! Finds the values of secrets in data, as they are and in their usual encodings.
//!
//! Base64 and hex have few spellings, so each is a pattern. Encoders differ in which characters they escape and where they break
//! lines, so those are undone in the data instead.

use std::collections::BTreeSet;

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD, HEXLOWER, HEXLOWER_PERMISSIVE, HEXUPPER};

use crate::git::lossy_string;

/// A shorter value, such as `1` or `true`, would match by chance. Each encoding of a value this long has at least 60 of its bits.
pub(crate) const VALUE_BYTES_MIN: usize = 8;
/// A line that ends with this many characters of base64 or hex continues on the next one. Encoders wrap at 60 to 76.
const WRAPPED_LINE_MIN: usize = 32;
/// The quickest kind of automaton needs about 500 bytes of memory for each byte of its patterns.
const DFA_PATTERN_BYTES_MAX: usize = 16 << 10;
const MARK: &str = "[secret]";

/// One way to write a value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spelling {
    pub(crate) value: String,
    pub(crate) text: String,
}

/// Searches for several values at once.
pub(crate) struct Finder {
    spellings: Vec<Spelling>,
    automaton: AhoCorasick,
}

impl Finder {
    /// Ignores the values that are too short.
    pub(crate) fn new<'a>(values: impl IntoIterator<Item = &'a str>) -> Self {
        Self::build(values, DFA_PATTERN_BYTES_MAX)
    }

    /// The quickest automaton is the slowest to build, which `dfa_bytes_max` of 0 avoids.
    fn build<'a>(values: impl IntoIterator<Item = &'a str>, dfa_bytes_max: usize) -> Self {
        let mut spellings = Vec::new();
        for value in values.into_iter().map(str::trim) {
            if value.len() >= VALUE_BYTES_MIN {
                spellings.extend(spell(value).into_iter().map(|text| Spelling { value: value.into(), text }));
            }
        }
        let bytes: usize = spellings.iter().map(|spelling| spelling.text.len()).sum();
        let kind = if bytes <= dfa_bytes_max { AhoCorasickKind::DFA } else { AhoCorasickKind::ContiguousNFA };
        let automaton = AhoCorasick::builder()
            .kind(Some(kind))
            .build(spellings.iter().map(|spelling| &spelling.text))
            .expect("only gigabytes of patterns exceed the automaton's limits");
        Self { spellings, automaton }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.spellings.is_empty()
    }

    /// How much of one chunk must precede the next, so that a value which spans both is found. An escape has up to six bytes for one.
    pub(crate) fn overlap(&self) -> usize {
        let longest = self.spellings.iter().map(|spelling| spelling.value.len()).max();
        longest.map_or(0, |bytes| 6 * bytes + 8 * WRAPPED_LINE_MIN)
    }

    pub(crate) fn find(&self, data: &[u8]) -> BTreeSet<&Spelling> {
        if self.is_empty() {
            return BTreeSet::new();
        }
        let mut patterns =
            BTreeSet::from_iter(self.automaton.find_overlapping_iter(data).map(|found| found.pattern()));
        // This cannot replace the search above: in `C:\token`, it takes the first letter for a tab.
        let decoded = unwrap_lines(&unescape(data));
        if decoded.len() != data.len() {
            patterns.extend(self.automaton.find_overlapping_iter(&decoded).map(|found| found.pattern()));
        }
        patterns.into_iter().map(|pattern| &self.spellings[pattern.as_usize()]).collect()
    }

    /// Replaces each value with `[secret]`. An escaped value takes its word with it, and a wrapped one the whole text.
    pub(crate) fn hide(&self, data: &[u8]) -> String {
        let mut text = lossy_string(data);
        for spelling in self.find(data) {
            text = text.replace(&spelling.text, MARK);
        }
        let mut hidden = String::new();
        for piece in text.split_inclusive(char::is_whitespace) {
            let word = piece.trim_end();
            hidden += if self.find(word.as_bytes()).is_empty() { word } else { MARK };
            hidden += &piece[word.len()..];
        }
        if self.find(hidden.as_bytes()).is_empty() { hidden } else { MARK.into() }
    }
}

/// Replaces the values in `text` with `[secret]`, in every encoding that a checkpoint would find. It can take more text with it.
#[must_use]
pub fn hide_values(values: &[String], text: &str) -> String {
    Finder::build(values.iter().map(String::as_str), 0).hide(text.as_bytes())
}

/// Overwrites the encoded forms of `value`, and nothing else. The letters that replace them are as many, so JSON and base64 stay valid:
/// a provider would refuse a conversation with a broken attachment. The line breaks of a wrapped encoding stay.
pub fn overwrite_encoded(value: &str, text: &mut String) {
    let value = value.trim();
    if value.len() < VALUE_BYTES_MIN || text.len() < value.len() {
        return;
    }
    let spellings = spell(value);
    for spelling in &spellings {
        if text.contains(spelling) {
            let letters = String::from_iter("secret".chars().cycle().take(spelling.len()));
            *text = text.replace(spelling, &letters);
        }
    }
    let lines = wrapped_lines(text);
    if lines.len() == 1 {
        return;
    }
    let joined = String::from_iter(lines.iter().map(|line| &text[line.clone()]));
    let mut bytes = std::mem::take(text).into_bytes();
    for spelling in &spellings {
        let (mut positions, mut next) = (lines.iter().cloned().flatten(), 0);
        for (start, _) in joined.match_indices(spelling) {
            let own = positions.by_ref().skip(start - next).take(spelling.len());
            for (position, letter) in own.zip(b"secret".iter().cycle()) {
                bytes[position] = *letter;
            }
            next = start + spelling.len();
        }
    }
    *text = lossy_string(&bytes);
}

/// The parts of `text` between the line breaks of wrapped base64 or hex. A break is real or escaped, and includes the next indentation.
fn wrapped_lines(text: &str) -> Vec<std::ops::Range<usize>> {
    let bytes = text.as_bytes();
    let (mut lines, mut start) = (Vec::new(), 0);
    for at in memchr::memchr3_iter(b'\n', b'\r', b'\\', bytes) {
        if at < start || !ends_like_wrapped_line(&bytes[..at]) {
            continue;
        }
        let mut rest = &text[at..];
        loop {
            rest = rest.trim_ascii_start();
            match rest
                .strip_prefix('\\')
                .and_then(|rest| rest.trim_start_matches('\\').strip_prefix(['n', 'r', 't']))
            {
                Some(after_escape) => rest = after_escape,
                None => break,
            }
        }
        lines.push(start..at);
        start = text.len() - rest.len();
    }
    lines.push(start..text.len());
    lines
}

fn ends_like_wrapped_line(line: &[u8]) -> bool {
    let is_encoded = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'-' | b'_');
    line.last_chunk::<WRAPPED_LINE_MIN>().is_some_and(|end| end.iter().all(is_encoded))
}

/// Escapes all but the characters that a URL never needs to escape.
fn percent_encode(value: &str) -> String {
    let mut text = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            text.push(char::from(byte));
        } else {
            text.push('%');
            text += &HEXUPPER.encode(&[byte]);
        }
    }
    text
}

fn spell(value: &str) -> BTreeSet<String> {
    let bytes = value.as_bytes();
    let json = serde_json::Value::from(value).to_string();
    let mut texts = BTreeSet::from([
        value.to_owned(),
        json[1..json.len() - 1].to_owned(),
        // As a form sends it.
        value.replace(' ', "+"),
        percent_encode(value),
        lossy_string(&unwrap_lines(bytes)),
        HEXLOWER.encode(bytes),
        HEXUPPER.encode(bytes),
    ]);
    // Base64 encodes three bytes at a time, and the value can begin at any of them. The characters that also depend on its
    // neighbours are left off.
    for offset in 0..3_usize {
        let shifted = [&[0; 2][..offset], bytes].concat();
        let own = (offset * 8).div_ceil(6)..shifted.len() * 8 / 6;
        texts.insert(BASE64_NOPAD.encode(&shifted)[own.clone()].to_owned());
        texts.insert(BASE64URL_NOPAD.encode(&shifted)[own].to_owned());
    }
    texts
}

/// Undoes percent-encoding and JSON's escapes. What is neither stays as it is.
fn unescape(mut data: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(data.len());
    while let Some(at) = memchr::memchr2(b'%', b'\\', data) {
        output.extend_from_slice(&data[..at]);
        data = &data[at..];
        let mut length = 1;
        if data[0] == b'%'
            && let Some([byte]) = read_hex(&data[1..])
        {
            output.push(byte);
            length = 3;
        } else if let Some((character, bytes)) = read_json_escape(data) {
            output.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            length = bytes;
        } else {
            output.push(data[0]);
        }
        data = &data[length..];
    }
    output.extend_from_slice(data);
    output
}

fn read_hex<const BYTES: usize>(data: &[u8]) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    HEXLOWER_PERMISSIVE.decode_mut(data.get(..2 * BYTES)?, &mut bytes).ok()?;
    Some(bytes)
}

/// The character that the escape at the start of `data` stands for, and the escape's length.
fn read_json_escape(data: &[u8]) -> Option<(char, usize)> {
    let character = match *data.strip_prefix(b"\\")?.first()? {
        byte @ (b'"' | b'\\' | b'/') => char::from(byte),
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            let read_unit = |escape: &[u8]| read_hex(escape.strip_prefix(b"\\u")?).map(u16::from_be_bytes);
            let character = char::decode_utf16(data.chunks(6).map_while(read_unit)).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
        _ => return None,
    };
    Some((character, 2))
}

/// Joins the lines of wrapped base64 or hex, also if they are indented. Other lines stay apart, so that two words never make a value.
fn unwrap_lines(mut data: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(data.len());
    while let Some(at) = memchr::memchr(b'\n', data) {
        let (whole_line, rest) = data.split_at(at + 1);
        let line = whole_line.trim_ascii_end();
        if ends_like_wrapped_line(line) {
            output.extend_from_slice(line);
            data = rest.trim_ascii_start();
        } else {
            output.extend_from_slice(whole_line);
            data = rest;
        }
    }
    output.extend_from_slice(data);
    output
}

#[cfg(test)]
mod tests {
    use data_encoding::{BASE64, BASE64_MIME, BASE64URL};

    use super::*;

    fn is_found(value: &str, data: &str) -> bool {
        !Finder::new([value]).find(data.as_bytes()).is_empty()
    }

    #[test]
    fn base64_is_found_at_every_position_in_every_style() {
        for value in ["8-bytes?", "~~~???>>>ÿÿÿ and more"] {
            let finder = Finder::new([value]);
            for position in 0..120 {
                let data = format!("{}{value}!", "x".repeat(position));
                let wrapped = BASE64_MIME.encode(data.as_bytes());
                for text in [
                    BASE64.encode(data.as_bytes()),
                    BASE64URL.encode(data.as_bytes()),
                    wrapped.replace("\r\n", "\n"),
                    wrapped.replace("\r\n", "\n    "),
                    wrapped.replace("\r\n", "\\n"),
                    wrapped.replace('+', "%2B").replace('/', "%2F"),
                    wrapped,
                ] {
                    assert!(!finder.find(text.as_bytes()).is_empty(), "{value} in {text}");
                }
            }
        }
    }

    #[test]
    fn escaped_values_are_found_and_similar_text_is_not() {
        for (value, data, expected) in [
            ("p@ss/w rd", "https://me:p%40ss%2Fw%20rd@host", true),
            ("p@ss/w rd", "password=p%40ss%2fw+rd", true),
            ("p@ss/w rd", "p%40ss/w%20rd", true),
            ("p@ss/w rd", "704073732f77207264", true),
            ("p@ss/w rd", "704073732F77207264", true),
            ("100%41sure", "100%2541sure", true),
            ("a\"b\\c/d&é😀", r#"a\"b\\c\/d\u0026\u00e9\uD83D\ude00"#, true),
            ("line one\nline two", r#"{"key": "line one\nline two"}"#, true),
            ("token-123", r"C:\token-123", true),
            ("storefront", "store\nfront", false),
            ("storefront", "store%20front 100% \\u12 \\ud83d \\", false),
            ("storefront", "c3RvcmVmcm9nIQ==", false),
            ("7-bytes", "7-bytes", false),
        ] {
            assert_eq!(is_found(value, data), expected, "{value} in {data}");
        }
    }

    #[test]
    fn overwriting_removes_each_encoding_and_keeps_base64_valid() {
        let value = "p@ss/word-123";
        let in_base64 = |before: &str| BASE64.encode(format!("{before}{value}\n").as_bytes());
        let (hex, url) = (HEXLOWER.encode(value.as_bytes()), "https://me:p%40ss%2Fword-123@host".to_owned());
        for original in [in_base64(""), in_base64("x"), in_base64("x:"), hex, url] {
            let mut text = original.clone();
            overwrite_encoded(value, &mut text);
            assert!(is_found(value, &original) && !is_found(value, &text), "{text}");
            assert_eq!(text.len(), original.len());
            assert!(
                BASE64.decode(original.as_bytes()).is_err() || BASE64.decode(text.as_bytes()).is_ok(),
                "{text}"
            );
        }
    }

    #[test]
    fn overwriting_removes_wrapped_base64_and_keeps_its_line_breaks() {
        let value = "made-up-0123456789".repeat(4);
        for position in 0..60 {
            let wrapped = BASE64_MIME.encode(format!("{}{value} {value}!", "x".repeat(position)).as_bytes());
            for line_break in ["\n", "\r\n", "\n    ", "\\n", "\\r\\n", "\\n\\t", "\\\\n"] {
                let original = format!("é {}", wrapped.replace("\r\n", line_break));
                let mut text = original.clone();
                overwrite_encoded(&value, &mut text);
                assert!(
                    text.split(line_break).map(str::len).eq(original.split(line_break).map(str::len)),
                    "{text}"
                );
                let decoded = BASE64.decode(text["é ".len()..].replace(line_break, "").as_bytes()).unwrap();
                assert!(!lossy_string(&decoded).contains("0123456789"), "{text}");
            }
        }
    }

    #[test]
    fn hiding_keeps_the_text_around_a_value() {
        let finder = Finder::new(["p@ssword"]);
        for (text, hidden) in [
            ("a=p@ssword b\n", "a=[secret] b\n"),
            ("a 70407373776f7264\tb", "a [secret]\tb"),
            ("pull me:p%40ssword@host main\n", "pull me:[secret]@host main\n"),
            ("pull me:%70%40ssword@host main\n", "pull [secret] main\n"),
        ] {
            assert_eq!(finder.hide(text.as_bytes()), hidden);
        }
    }
}
