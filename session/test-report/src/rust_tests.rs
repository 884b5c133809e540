//! Combines the code of one Rust file with the inline tests of another.

use std::ops::Range;

use crate::text;

/// Replaces the top-level `#[cfg(test)]` items and `#[test]` functions of `code` with those of `tests_from`.
/// Returns `None` if either file is unbalanced, or if tests elsewhere in them differ.
pub fn with_rust_tests(code: &str, tests_from: &str) -> Option<String> {
    let ours = Parts::of(code)?;
    let theirs = Parts::of(tests_from)?;
    if ours.nested_tests != theirs.nested_tests {
        return None;
    }
    if trimmed(&ours.tests).eq(trimmed(&theirs.tests)) {
        return Some(code.to_owned());
    }
    if trimmed(&ours.code).eq(trimmed(&theirs.code)) {
        return Some(tests_from.to_owned());
    }
    // Macros are visible only after their definition, so such a module cannot move to the end.
    if theirs.tests.iter().any(|item| item.contains("#[macro_use]")) {
        return None;
    }
    let start = ours.code.concat();
    let parts: Vec<_> = [start.trim_end()].into_iter().chain(trimmed(&theirs.tests)).collect();
    Some(parts.join("\n\n") + "\n")
}

fn trimmed<'a>(items: &[&'a str]) -> impl Iterator<Item = &'a str> {
    items.iter().map(|item| item.trim()).filter(|item| !item.is_empty())
}

/// The top-level items of a file, each with the comments before it.
#[derive(Default)]
struct Parts<'a> {
    code: Vec<&'a str>,
    tests: Vec<&'a str>,
    /// The end of each item of `code` that has tests inside, from its first test on.
    nested_tests: Vec<&'a str>,
}

impl<'a> Parts<'a> {
    fn of(source: &'a str) -> Option<Self> {
        let ranges = tokens(source)?;
        let words: Vec<_> = ranges.iter().map(|range| &source[range.clone()]).collect();
        let mut parts = Self::default();
        let mut offset = 0;
        let mut index = 0;
        while index < words.len() {
            let (length, is_test) = item(&words[index..])?;
            let end = ranges[index + length - 1].end;
            if is_test {
                parts.tests.push(&source[offset..end]);
            } else {
                parts.code.push(&source[offset..end]);
                let nested = words[index..index + length]
                    .windows(3)
                    .position(|words| matches!(words, ["[" | ":", "test", "]"]));
                parts.nested_tests.extend(nested.map(|at| &source[ranges[index + at].start..end]));
            }
            offset = end;
            index += length;
        }
        parts.code.push(&source[offset..]);
        Some(parts)
    }
}

/// The number of tokens in the first item, and whether it exists only for tests.
fn item(words: &[&str]) -> Option<(usize, bool)> {
    match words {
        ["#", "!", rest @ ..] => return Some((2 + group(rest)?, false)),
        [first, ..] if text::starts_with_any(first, &["//!", "/*!", "\u{feff}"]) => return Some((1, false)),
        _ => {}
    }
    let mut index = 0;
    let mut is_test = false;
    while let ["#", rest @ ..] = &words[index..] {
        let length = group(rest)?;
        let attribute = rest[..length].concat();
        let path = text::before(attribute.trim_matches(['[', ']']), "(");
        is_test |= text::starts_with_any(&attribute, &["[cfg(test)]", "[cfg(all(test,"])
            || text::is_in(path, "test rstest")
            || path.ends_with("::test");
        index += 1 + length;
    }
    let mut has_value = false;
    let mut is_function = false;
    loop {
        let word = *words.get(index)?;
        is_function |= !has_value && text::is_in(word, "fn impl struct enum trait");
        has_value |= word == "=" && !is_function;
        index += group(&words[index..])?;
        if word == ";" || word == "{" && !has_value && !matches!(words.get(index), Some(&(";" | ">" | ","))) {
            return Some((index, is_test));
        }
    }
}

/// The length of the first token, or of the brackets that it opens.
fn group(words: &[&str]) -> Option<usize> {
    let mut open = Vec::new();
    for (index, &word) in words.iter().enumerate() {
        match word {
            "(" => open.push(")"),
            "[" => open.push("]"),
            "{" => open.push("}"),
            ")" | "]" | "}" if open.pop() != Some(word) => return None,
            _ => {}
        }
        if open.is_empty() {
            return Some(index + 1);
        }
    }
    None
}

/// Leaves out white space and comments, except those that document the file.
fn tokens(source: &str) -> Option<Vec<Range<usize>>> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let after = skip_token(rest)?;
        if !text::starts_with_any(rest, &["//", "/*"]) || rest[2..].starts_with('!') {
            tokens.push(source.len() - rest.len()..source.len() - after.len());
        }
        rest = after.trim_start();
    }
    Some(tokens)
}

fn skip_token(source: &str) -> Option<&str> {
    if source.starts_with("//") {
        return Some(source.trim_start_matches(|c| c != '\n'));
    }
    if source.starts_with("/*") {
        return skip_block_comment(source);
    }
    if let Some(rest) = ["r", "br", "cr"].iter().find_map(|prefix| source.strip_prefix(prefix))
        && let Some(body) = rest.trim_start_matches('#').strip_prefix('"')
    {
        let hashes = &rest[..rest.len() - body.len() - 1];
        return Some(body.split_once(&format!("\"{hashes}"))?.1);
    }
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut chars = source.chars();
    let first = chars.next()?;
    let is_char = first == '\'' && (chars.as_str().starts_with('\\') || chars.clone().nth(1) == Some('\''));
    if first == '"' || is_char {
        loop {
            match chars.next()? {
                '\\' => _ = chars.next()?,
                c if c == first => break,
                _ => {}
            }
        }
    }
    Some(if is_word(first) { source.trim_start_matches(is_word) } else { chars.as_str() })
}

fn skip_block_comment(source: &str) -> Option<&str> {
    let mut depth = 1;
    let mut index = 2;
    while depth > 0 {
        let change = match source.as_bytes().get(index..index + 2)? {
            b"/*" => 1,
            b"*/" => -1,
            _ => 0,
        };
        depth += change;
        index += if change == 0 { 1 } else { 2 };
    }
    Some(&source[index..])
}
