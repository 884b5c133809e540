//! Splits text into words for full-text search. The indexed text and the search queries are split in the same way.

/// Longer words are truncated to this many bytes.
const WORD_BYTES_MAX: usize = 64;

/// How many bytes of text an excerpt covers, and how many of them come before the matching word.
const EXCERPT_BYTES: usize = 200;
const EXCERPT_BYTES_BEFORE_MATCH: usize = 60;

/// Chinese and Japanese put no spaces between words, so each of their characters counts as a word.
fn is_word_by_itself(ch: char) -> bool {
    matches!(ch, '\u{3040}'..='\u{30ff}' | '\u{3400}'..='\u{9fff}')
}

/// Returns the words of `text` in lower case, each with its byte offset. A word is a sequence of letters and digits.
pub(super) fn words(text: &str) -> impl Iterator<Item = (usize, String)> {
    let mut chars = text.char_indices().peekable();
    std::iter::from_fn(move || {
        let (start, first) = chars.find(|(_, ch)| ch.is_alphanumeric())?;
        let continues_word = |(_, next): &(usize, char)| next.is_alphanumeric() && !is_word_by_itself(*next);
        while !is_word_by_itself(first) && chars.next_if(continues_word).is_some() {}
        let mut word = text[start..chars.peek().map_or(text.len(), |(end, _)| *end)].to_lowercase();
        word.truncate(word.floor_char_boundary(WORD_BYTES_MAX));
        Some((start, word))
    })
}

/// Returns the part of `text` around the first word that is in `search_words`. The excerpt is a single line without control
/// characters, so it is safe to print.
pub(super) fn excerpt(text: &str, search_words: &[String]) -> String {
    let offset = words(text).find(|(_, word)| search_words.contains(word)).map_or(0, |(offset, _)| offset);
    let start = text.floor_char_boundary(offset.saturating_sub(EXCERPT_BYTES_BEFORE_MATCH));
    let end = text.floor_char_boundary(start + EXCERPT_BYTES);
    let parts = text[start..end].split(|ch: char| ch.is_whitespace() || ch.is_control());
    let line = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    format!("{}{line}{}", if start > 0 { "…" } else { "" }, if end < text.len() { "…" } else { "" })
}
