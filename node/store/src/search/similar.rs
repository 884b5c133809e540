//! Ranks sessions by the words that they share with a text, and gives a session's own text for such a comparison.
//!
//! The ranking is BM25 with a whole session as the document, scaled to lie between 0 and 1. The index has a document for each
//! line, so tantivy's own scoring would rank lines instead.

use std::collections::HashMap;
use std::sync::Arc;

use tantivy::Searcher;

use super::index::{self, LinesOfScopes};
use super::{index_error, words};
use crate::node::Node;
use crate::{Key, Result};

/// The most different words of a text that are compared. The most frequent ones are kept.
const WORDS_MAX: usize = 1000;
/// The most lines in the text of a session, and the most bytes of each.
const SAMPLE_LINES_MAX: usize = 1000;
const SAMPLE_LINE_BYTES_MAX: usize = 2000;
/// BM25's `k1`. It is low because a word is counted once in a line, and one mention already says much.
const SATURATION: f64 = 0.5;
/// BM25's `b`: how much less a mention counts in a long session.
const LENGTH_EFFECT: f64 = 0.75;

impl Node {
    /// For each scope, how many bytes of its journals are searchable.
    pub(crate) fn searchable_lengths(&self) -> HashMap<String, u64> {
        let mut lengths = HashMap::<String, u64>::new();
        for journal in self.search.progress.lock().journals.values() {
            *lengths.entry(journal.key.scope.clone()).or_default() += journal.searchable_upto;
        }
        lengths
    }

    /// The searcher, with the ids and keys of the journals that are wanted and not deleted.
    fn searchable_journals(&self, is_wanted: impl Fn(&Key) -> bool) -> Option<(Searcher, Vec<(u64, Key)>)> {
        let progress = self.search.progress.lock();
        let searcher = progress.searcher.clone()?;
        let wanted = progress.journals.iter().filter(|(_, journal)| is_wanted(&journal.key));
        let mut journals: Vec<_> = wanted.map(|(id, journal)| (*id, journal.key.clone())).collect();
        drop(progress);
        journals.retain(|(_, key)| self.disk.state(key).is_ok());
        Some((searcher, journals))
    }

    pub(crate) async fn sample_text(self: &Arc<Self>, scope: String) -> Result<String> {
        self.read_index(move |node| {
            let Some((searcher, mut journals)) = node.searchable_journals(|key| key.scope == scope) else {
                return Ok(String::new());
            };
            journals.sort_by_key(|(_, key)| key.epoch);
            let ids: Vec<_> = journals.into_iter().map(|(id, _)| id).collect();
            index::sample(&searcher, &ids, SAMPLE_LINES_MAX, SAMPLE_LINE_BYTES_MAX).map_err(index_error)
        })
        .await
    }

    pub(crate) async fn rank_by_words(
        self: &Arc<Self>,
        text: String,
        is_counted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<Vec<(String, f64)>> {
        self.read_index(move |node| {
            let Some((searcher, journals)) = node.searchable_journals(|_| true) else {
                return Ok(Vec::new());
            };
            let mut scopes: Vec<_> = journals.iter().map(|(_, key)| key.scope.clone()).collect();
            scopes.sort_unstable();
            scopes.dedup();
            let place_of = |(id, key): &(u64, Key)| Some((*id, scopes.binary_search(&key.scope).ok()?));
            let places = journals.iter().filter_map(place_of).collect();
            let lines = LinesOfScopes::new(&searcher, &places, scopes.len()).map_err(index_error)?;
            let mut scores =
                Scores::new(&lines.all(), scopes.iter().map(|scope| is_counted(scope)).collect());
            for (word, mentions) in frequent_words(&text) {
                scores.add_word(mentions, &lines.with_word(&word).map_err(index_error)?);
            }
            Ok(scopes.into_iter().zip(scores.finish()).filter(|(_, score)| *score > 0.0).collect())
        })
        .await
    }
}

/// The different words of `text`, each with the number of its mentions.
fn frequent_words(text: &str) -> Vec<(String, u32)> {
    let mut mentions = HashMap::<String, u32>::new();
    words::words(text).for_each(|(_, word)| *mentions.entry(word).or_default() += 1);
    let mut words: Vec<_> = mentions.into_iter().collect();
    words.sort_unstable_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    words.truncate(WORDS_MAX);
    words
}

/// Adds up the scores of all scopes, word by word. Every list has one entry for each scope.
struct Scores {
    /// Whether the scope helps to decide how rare a word is, and how long a session usually is.
    is_counted: Vec<bool>,
    /// The number of lines with a word at which the scope gets half of the word's weight.
    half_at: Vec<f64>,
    sums: Vec<f64>,
    total_weight: f64,
}

impl Scores {
    fn new(lengths: &[u32], is_counted: Vec<bool>) -> Self {
        let counted = || lengths.iter().zip(&is_counted).filter(|(_, is)| **is).map(|(lines, _)| *lines);
        let average = (counted().map(f64::from).sum::<f64>() / counted().count().max(1) as f64).max(1.0);
        let half_at =
            |lines: &u32| SATURATION * (1.0 - LENGTH_EFFECT + LENGTH_EFFECT * f64::from(*lines) / average);
        Self {
            half_at: lengths.iter().map(half_at).collect(),
            sums: vec![0.0; lengths.len()],
            total_weight: 0.0,
            is_counted,
        }
    }

    /// Adds a word that the text has `mentions` times, and each scope in as many lines as `lines` says.
    fn add_word(&mut self, mentions: u32, lines: &[u32]) {
        let counted = || lines.iter().zip(&self.is_counted).filter(|(_, is)| **is);
        let (all, with_word) =
            (counted().count() as f64, counted().filter(|(lines, _)| **lines > 0).count() as f64);
        let rarity = ((all - with_word + 0.5) / (with_word + 0.5)).ln_1p();
        let weight = rarity * (1.0 + f64::from(mentions).ln());
        self.total_weight += weight;
        for ((sum, lines), half_at) in self.sums.iter_mut().zip(lines).zip(&self.half_at) {
            *sum += weight * f64::from(*lines) / (f64::from(*lines) + half_at);
        }
    }

    fn finish(self) -> Vec<f64> {
        self.sums.iter().map(|sum| sum / self.total_weight.max(f64::MIN_POSITIVE)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scores(lengths: &[u32], is_counted: &[bool], words: &[&[u32]]) -> Vec<f64> {
        let mut scores = Scores::new(lengths, is_counted.to_vec());
        words.iter().for_each(|lines| scores.add_word(1, lines));
        scores.finish()
    }

    #[test]
    fn a_rare_word_outweighs_a_common_one_and_a_long_session_gains_nothing_by_its_length() {
        let found = scores(&[10, 10, 1000, 10], &[true; 4], &[&[0, 1, 1, 0], &[9, 1, 90, 9]]);
        assert!(found[1] > found[2] && found[2] > found[0], "{found:?}");
        assert!(found.iter().all(|score| (0.0..=1.0).contains(score)), "{found:?}");
    }

    #[test]
    fn a_scope_that_is_not_counted_changes_no_other_score() {
        let alone = scores(&[10, 20], &[true, true], &[&[1, 0], &[0, 0]]);
        let beside = scores(&[10, 20, 500], &[true, true, false], &[&[1, 0, 7], &[0, 0, 3]]);
        assert_eq!(alone, beside[..2]);
    }

    #[test]
    fn a_long_text_keeps_its_most_frequent_words() {
        let text = (0..2 * WORDS_MAX).fold("Zebra zebra".to_owned(), |text, n| format!("{text} w{n}"));
        let words = frequent_words(&text);
        assert_eq!((words.len(), &words[0]), (WORDS_MAX, &("zebra".to_owned(), 2)));
    }
}
