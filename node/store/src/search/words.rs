//! Splits text into words, the same way for lines and for queries.

/// Longer words are compared by their beginning.
const WORD_MAX: usize = 64;

/// Chinese and Japanese put no spaces between words, so each of their characters counts as one.
fn stands_alone(letter: char) -> bool {
    matches!(letter, '\u{3040}'..='\u{30ff}' | '\u{3400}'..='\u{9fff}')
}

/// Runs of letters and digits in lower case, each with its offset.
pub(super) fn words(text: &str) -> impl Iterator<Item = (usize, String)> {
    let mut letters = text.char_indices().peekable();
    std::iter::from_fn(move || {
        let (start, first) = letters.find(|(_, letter)| letter.is_alphanumeric())?;
        let continues_word = |(_, next): &(usize, char)| next.is_alphanumeric() && !stands_alone(*next);
        while !stands_alone(first) && letters.next_if(continues_word).is_some() {}
        let mut word = text[start..letters.peek().map_or(text.len(), |(end, _)| *end)].to_lowercase();
        word.truncate(word.floor_char_boundary(WORD_MAX));
        Some((start, word))
    })
}

/// One short line around the first of `wanted`, safe to print.
pub(super) fn excerpt(text: &str, wanted: &[String]) -> String {
    let place = words(text).find(|(_, word)| wanted.contains(word)).map_or(0, |(place, _)| place);
    let start = text.floor_char_boundary(place.saturating_sub(60));
    let end = text.floor_char_boundary(start + 200);
    let parts = text[start..end].split(|letter: char| letter.is_whitespace() || letter.is_control());
    let line = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    format!("{}{line}{}", if start > 0 { "…" } else { "" }, if end < text.len() { "…" } else { "" })
}
