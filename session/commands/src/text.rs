//! Small operations on words.

/// Whether `word` is in a list that is separated by spaces.
pub fn is_in(word: &str, list: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

/// In the pattern, `*` stands for any text, and nothing else is special. Tables call this for every word of a script, so it must not
/// compile the pattern, as `globset` would.
pub fn is_like(word: &str, pattern: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return word == pattern };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = word.strip_prefix(prefix).and_then(|word| word.strip_suffix(suffix));
    inner
        .and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

pub fn starts_with_any(text: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| text.starts_with(prefix))
}

pub fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// The text before the first `separator`, or all of it.
pub fn before<'a>(text: &'a str, separator: &str) -> &'a str {
    text.split_once(separator).map_or(text, |(start, _)| start)
}

pub fn base_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
