//! A fingerprint of a test's code, which recognises the test under another name.

use serde::{Deserialize, Serialize};

use crate::text;

/// Neighbouring tests often differ only in their strings and numbers.
const LITERAL_WEIGHT: usize = 3;
/// The share of their words that two versions of one test have in common.
const SHARED_PERCENT_MIN: usize = 80;
/// A test that has kept all its lines may have become this many times as long.
const GROWTH_MAX: usize = 4;
const SAMPLE_WORDS_MAX: usize = 64;

/// Sorted hashes. Comments, punctuation and the kind of quotes make no difference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Body {
    words: Vec<u16>,
    lines: Vec<u16>,
    /// Larger hashes are left out.
    limit: u16,
}

impl Body {
    pub(super) fn of(code: &[&str]) -> Self {
        let mut body = Self { words: Vec::new(), lines: Vec::new(), limit: u16::MAX };
        for line in code.iter().filter(|line| !is_comment(line)) {
            let words = words_of(line);
            if !words.is_empty() {
                body.lines.push(hash(words.iter().flat_map(|word| word.to_le_bytes())));
                body.words.extend(words);
            }
        }
        body.words.sort_unstable();
        body.lines.sort_unstable();
        body
    }

    /// A part that is small enough to store, and can be compared like the whole.
    pub(crate) fn sample(&self) -> Self {
        let limit = self.words.get(SAMPLE_WORDS_MAX).map_or(self.limit, |first| first.saturating_sub(1));
        Self { words: up_to(&self.words, limit).into(), lines: up_to(&self.lines, limit).into(), limit }
    }

    /// Whether `later` is nearly the same code, or has only gained lines.
    pub(crate) fn resembles(&self, later: &Self) -> bool {
        let limit = self.limit.min(later.limit);
        let [old, new] = [self, later].map(|body| up_to(&body.words, limit));
        if 200 * count_shared(old, new) >= SHARED_PERCENT_MIN * (old.len() + new.len()) {
            return true;
        }
        let [old_lines, new_lines] = [self, later].map(|body| up_to(&body.lines, limit));
        !old_lines.is_empty()
            && count_shared(old_lines, new_lines) == old_lines.len()
            && count_shared(old, new) == old.len()
            && new.len() <= GROWTH_MAX * old.len()
    }
}

pub(super) fn is_comment(line: &str) -> bool {
    text::starts_with_any(line.trim_start(), &["# ", "//", "/*", "* ", "\"\"\""])
}

pub(super) fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// A string is one word.
fn words_of(line: &str) -> Vec<u16> {
    let is_quote = |c: char| matches!(c, '"' | '\'' | '`');
    let mut words = Vec::new();
    let mut rest = line;
    while let Some((at, first)) = rest.char_indices().find(|(_, c)| is_word(*c) || is_quote(*c)) {
        let (word, after) = if is_quote(first) {
            let inside = &rest[at + 1..];
            inside.split_once(first).unwrap_or((inside, ""))
        } else {
            let from = &rest[at..];
            from.split_at(from.find(|c| !is_word(c)).unwrap_or(from.len()))
        };
        let weight = if is_quote(first) || first.is_ascii_digit() { LITERAL_WEIGHT } else { 1 };
        words.extend(std::iter::repeat_n(hash(word.bytes()), weight));
        rest = after;
    }
    words
}

/// FNV-1a, which is the same in every release.
fn hash(bytes: impl Iterator<Item = u8>) -> u16 {
    let sum = bytes.fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (sum ^ (sum >> 16)) as u16
}

fn up_to(hashes: &[u16], limit: u16) -> &[u16] {
    &hashes[..hashes.partition_point(|hash| *hash <= limit)]
}

fn count_shared(one: &[u16], other: &[u16]) -> usize {
    let mut others = other.iter().peekable();
    let mut count = 0;
    for hash in one {
        while others.next_if(|other| *other < hash).is_some() {}
        count += usize::from(others.next_if_eq(&hash).is_some());
    }
    count
}
