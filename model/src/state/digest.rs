//! The set hash of P24: the sum of the rows' SHA-256, modulo 2^256. Order does not matter, adding and subtracting undo each other, and a
//! one-bit change in a row changes the whole sum.

use std::collections::BTreeMap;

use crate::canonical;
use crate::row::{Row, RowKey};

/// What a row adds to the sum: its SHA-256, the lowest word first.
type HashWords = [u64; 4];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Digest(HashWords);

impl Digest {
    pub(super) fn add(&mut self, row: &Row) {
        self.add_words(words(row));
    }

    fn add_words(&mut self, words: HashWords) {
        let mut carry = false;
        for (level, word) in self.0.iter_mut().zip(words) {
            let (sum, over) = level.overflowing_add(word);
            let (sum, over_again) = sum.overflowing_add(u64::from(carry));
            *level = sum;
            carry = over || over_again;
        }
    }

    pub(super) fn subtract(&mut self, row: &Row) {
        self.subtract_words(words(row));
    }

    fn subtract_words(&mut self, words: HashWords) {
        let mut borrow = false;
        for (level, word) in self.0.iter_mut().zip(words) {
            let (difference, under) = level.overflowing_sub(word);
            let (difference, under_again) = difference.overflowing_sub(u64::from(borrow));
            *level = difference;
            borrow = under || under_again;
        }
    }

    pub(super) fn value(self) -> [u8; 32] {
        let mut value = [0; 32];
        for (bytes, level) in value.chunks_exact_mut(8).zip(self.0) {
            bytes.copy_from_slice(&level.to_le_bytes());
        }
        value
    }
}

/// The digest, and the changed rows that it does not reflect yet. A row that many entries of a batch change is hashed once for all of
/// them.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyDigest {
    digest: Digest,
    /// Each row as it is contained in `digest`.
    behind: BTreeMap<RowKey, Row>,
    /// Cached hashes of rows that have changed before, and so will again: they can be subtracted without rehashing. Most rows never
    /// change, and are not cached.
    added: BTreeMap<RowKey, HashWords>,
}

impl LazyDigest {
    pub(super) fn enter(&mut self, row: &Row) {
        self.digest.add(row);
    }

    pub(super) fn leave(&mut self, row: &Row) {
        self.digest.subtract(row);
    }

    /// A row has changed from `before` to what it is now.
    pub(super) fn changed(&mut self, key: &RowKey, before: Option<Row>, now: Option<&Row>) {
        if self.behind.contains_key(key) {
            return;
        }
        match before {
            Some(before) => drop(self.behind.insert(key.clone(), before)),
            None => now.into_iter().for_each(|row| self.enter(row)),
        }
    }

    /// Applies all pending changes to the digest; `get` returns a row's current content.
    pub(super) fn settle(&mut self, get: impl Fn(&RowKey) -> Option<Row>) {
        for (key, before) in std::mem::take(&mut self.behind) {
            let now = get(&key);
            if now.as_ref() == Some(&before) {
                continue;
            }
            self.digest.subtract_words(self.added.remove(&key).unwrap_or_else(|| words(&before)));
            if let Some(now) = now {
                let words = words(&now);
                self.digest.add_words(words);
                self.added.insert(key, words);
            }
        }
    }

    /// The digest as if all pending changes were applied.
    pub(super) fn value(&self, get: impl Fn(&RowKey) -> Option<Row>) -> [u8; 32] {
        let mut digest = self.digest;
        for (key, before) in &self.behind {
            digest.subtract_words(self.added.get(key).copied().unwrap_or_else(|| words(before)));
            get(key).iter().for_each(|row| digest.add(row));
        }
        digest.value()
    }
}

/// Derived from the rows, which are compared directly.
impl PartialEq for LazyDigest {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LazyDigest {}

fn words(row: &Row) -> HashWords {
    let hash = canonical::hash(row);
    let mut words = [0; 4];
    for (word, bytes) in words.iter_mut().zip(hash.chunks_exact(8)) {
        *word = bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClockRecord;
    use crate::time::Millis;

    fn row(now: u64) -> Row {
        Row::Clock(ClockRecord { now: Millis(now), ..ClockRecord::default() })
    }

    #[test]
    fn order_does_not_matter_and_subtracting_undoes() {
        let (mut there, mut back) = (Digest::default(), Digest::default());
        for now in 0..100 {
            there.add(&row(now));
            back.add(&row(99 - now));
        }
        assert_eq!(there, back);
        for now in 0..100 {
            there.subtract(&row(now));
        }
        assert_eq!(there, Digest::default());
    }

    #[test]
    fn a_row_that_changes_often_is_followed_as_one_that_changed_once() {
        let key = RowKey::Clock;
        let mut following = LazyDigest::default();
        following.changed(&key, None, Some(&row(1)));
        for now in 2..=5 {
            following.changed(&key, Some(row(now - 1)), Some(&row(now)));
        }
        let mut expected = Digest::default();
        expected.add(&row(5));
        let get = |_: &RowKey| Some(row(5));
        assert_eq!(following.value(get), expected.value());
        following.settle(get);
        assert!(following.behind.is_empty());
        assert_eq!(following.value(|_| panic!("nothing is behind")), expected.value());
        // Now the row's hash is cached.
        following.changed(&key, Some(row(5)), Some(&row(6)));
        following.changed(&key, Some(row(6)), Some(&row(5)));
        assert_eq!(following.value(get), expected.value());
        following.settle(get);
        assert_eq!(following.value(get), expected.value());
        for now in [7, 5] {
            following.changed(&key, Some(row(12 - now)), Some(&row(now)));
            following.settle(|_| Some(row(now)));
        }
        assert_eq!(following.value(get), expected.value());
        // Gone, and back as it was.
        following.changed(&key, Some(row(5)), None);
        assert_eq!(following.value(|_| None), Digest::default().value());
        following.changed(&key, None, Some(&row(5)));
        assert_eq!(following.value(get), expected.value());
    }

    #[test]
    fn carries_reach_the_last_lane() {
        let mut digest = Digest([u64::MAX; 4]);
        digest.add(&row(1));
        digest.subtract(&row(1));
        assert_eq!(digest, Digest([u64::MAX; 4]));
    }
}
