//! Small operations on untrusted text.

pub(crate) const NAME_MAX: usize = 1024;
pub(crate) const MESSAGE_MAX: usize = 4096;
const MESSAGE_LINES_MAX: usize = 200;

pub(crate) fn cut(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// Makes one line of limited length. A checksum keeps shortened names distinct.
pub(crate) fn name(text: &str) -> String {
    let line = text.trim().replace(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}'), " ");
    if line.len() <= NAME_MAX {
        return line;
    }
    let fnv =
        line.bytes().fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{}…{fnv:08x}", cut(&line, NAME_MAX - 16))
}

/// The name of `title` within a file or suite.
pub(crate) fn nested(parent: Option<&str>, title: &str) -> String {
    parent.map_or_else(|| name(title), |parent| name(&format!("{parent} > {}", title.trim())))
}

/// Joins as many whole lines as fit, without the first line's indentation. Only a first line is ever cut.
pub(crate) fn message<'a>(lines: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let lines = lines.into_iter().take(MESSAGE_LINES_MAX).map(|line| cut(line, 2 * MESSAGE_MAX));
    let mut lines = lines.skip_while(|line| line.trim().is_empty());
    let first = lines.next()?;
    let margin = indent(first);
    let mut message = cut(&first[margin..], MESSAGE_MAX).to_owned();
    for line in lines {
        let line = &line[indent(line).min(margin)..];
        if message.len() + line.len() >= MESSAGE_MAX {
            break;
        }
        message.push('\n');
        message.push_str(line);
    }
    message.truncate(message.trim_end().len());
    Some(message)
}

pub(crate) fn indent(line: &str) -> usize {
    line.bytes().take_while(|&byte| byte == b' ').count()
}

/// Whether `word` is in a list that is separated by spaces.
pub(crate) fn is_in(word: &str, list: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

pub(crate) fn starts_with_any(text: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| text.starts_with(prefix))
}

pub(crate) fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// The text before the first `separator`, or all of it.
pub(crate) fn before<'a>(text: &'a str, separator: &str) -> &'a str {
    text.split_once(separator).map_or(text, |(start, _)| start)
}

pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Parses `3 passed`.
pub(crate) fn count(text: &str) -> Option<(u32, &str)> {
    let (number, label) = text.trim_start().split_once(' ')?;
    Some((number.parse().ok()?, label))
}

pub(crate) fn is_duration(text: &str) -> bool {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    unit.len() < text.len() && is_in(unit.trim_start(), "ms s m h seconds")
}

/// Removes a final `(12 ms)`.
pub(crate) fn without_duration(text: &str) -> &str {
    match text.strip_suffix(')').and_then(|text| text.rsplit_once(" (")) {
        Some((start, time)) if is_duration(before(time, ",")) => start,
        _ => text,
    }
}
