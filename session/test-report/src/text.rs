//! Small operations on untrusted text.

pub(crate) use stratavore_commands::text::{
    base_name, before, contains_any, is_in, is_like, starts_with_any,
};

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
