//! What a writer approves when they admit somebody else's text: only what the page shows without a click (rule G4).

use std::collections::HashMap;

use super::page::{self, Collapsed};
use super::{is_invisible, plain};

/// Emoji have shorter runs of invisible characters.
const INVISIBLE_RUN_MIN: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    pub markdown: String,
    /// Whether the original has words that `markdown` lacks.
    pub lacks_text: bool,
}

/// Like [`super::visible`], but a collapsed block leaves only its summary.
pub fn admitted(original: &str) -> Admitted {
    let page = page::read_with(original, Collapsed::Closed);
    // Comparing words finds every hiding place, without a list of them.
    let mut shown = HashMap::<&str, usize>::new();
    for word in words(&page.markdown).chain(words(&page.markup)) {
        *shown.entry(word).or_default() += 1;
    }
    let mut lacks_text = page.loses_rest() || has_invisible_run(original);
    for word in words(&plain(original)) {
        match shown.get_mut(word) {
            Some(count) if *count > 0 => *count -= 1,
            _ => lacks_text = true,
        }
    }
    Admitted { markdown: page.markdown.trim_end().to_owned(), lacks_text }
}

/// Leaves out entities, such as `&amp;`.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let pieces = text.split('&').enumerate().map(|(index, piece)| match piece.split_once(';') {
        Some((name, rest)) if index > 0 && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '#') => {
            rest
        }
        _ => piece,
    });
    pieces.flat_map(|piece| piece.split(|c: char| !c.is_alphanumeric())).filter(|word| !word.is_empty())
}

fn has_invisible_run(text: &str) -> bool {
    text.split(|c: char| !is_invisible(c) || c.is_control())
        .any(|run| run.chars().count() >= INVISIBLE_RUN_MIN)
}
