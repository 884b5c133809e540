//! The syntax of systemd's `EnvironmentFile`. Libraries for `.env` files expand `$` and end a value at `#`, so with them a
//! command would get another password than the service.

use std::collections::BTreeMap;
use std::str::Chars;

const LINE_ENDS: [char; 2] = ['\n', '\r'];
const BLANKS: [char; 2] = [' ', '\t'];

#[derive(Debug, Default)]
pub(super) struct Parsed {
    pub(super) variables: BTreeMap<String, String>,
    pub(super) ignored: Vec<IgnoredLine>,
}

/// A line that systemd ignores. Its text is never shown, since it may be a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum IgnoredLine {
    #[error("line {0} is ignored, because it begins with a byte order mark; save the file without one")]
    ByteOrderMark(usize),
    #[error("line {0} is ignored; write NAME=VALUE, without `export`")]
    NoAssignment(usize),
}

pub(super) fn parse(text: &str) -> Parsed {
    let mut parsed = Parsed::default();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let number = text[..text.len() - rest.len()].matches('\n').count() + 1;
        let line = rest.split(LINE_ENDS).next().unwrap_or(rest);
        let ignored = if line.starts_with('\u{feff}') {
            IgnoredLine::ByteOrderMark(number)
        } else {
            IgnoredLine::NoAssignment(number)
        };
        let mut after = rest[line.len()..].chars();
        match line.split_once('=') {
            _ if line.starts_with(['#', ';']) => {}
            Some((name, _)) => {
                after = rest[name.len() + 1..].chars();
                let value = read_value(&mut after);
                let name = name.trim_ascii_end();
                if is_name(name) {
                    parsed.variables.insert(name.to_owned(), value);
                } else {
                    parsed.ignored.push(ignored);
                }
            }
            None => parsed.ignored.push(ignored),
        }
        rest = after.as_str().trim_ascii_start();
    }
    parsed
}

fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// Quotes count only at the start of a value, or directly after other quotes.
fn read_value(input: &mut Chars<'_>) -> String {
    let mut value = String::new();
    loop {
        *input = input.as_str().trim_start_matches(BLANKS).chars();
        match input.as_str().chars().next() {
            Some('\'') => value.extend(input.by_ref().skip(1).take_while(|letter| *letter != '\'')),
            Some('"') => value.push_str(&read_double_quoted(input)),
            _ => return value + read_unquoted(input).as_str(),
        }
    }
}

fn read_double_quoted(input: &mut Chars<'_>) -> String {
    let mut value = String::new();
    input.next();
    loop {
        match input.next() {
            None | Some('"') => return value,
            Some('\\') => match input.next() {
                None | Some('\n') => {}
                Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            Some(letter) => value.push(letter),
        }
    }
}

fn read_unquoted(input: &mut Chars<'_>) -> String {
    let mut value = String::new();
    let mut trimmed_length = 0;
    while let Some(letter) = input.next().filter(|letter| !LINE_ENDS.contains(letter)) {
        if letter == '\\' {
            value.extend(input.next().filter(|escaped| !LINE_ENDS.contains(escaped)));
        } else {
            value.push(letter);
        }
        if !BLANKS.contains(&letter) {
            trimmed_length = value.len();
        }
    }
    value.truncate(trimmed_length);
    value
}
