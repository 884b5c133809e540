//! The digest: a hash over all rows (records) of the replicated state, by which nodes check that their states are equal (rule P24 in
//! docs/protocol.md). It is the sum of the rows' SHA-256 hashes modulo 2^256. So the order of rows does not matter, and a changed row is
//! handled by subtracting its old hash and adding the new one.

use std::collections::BTreeMap;

use crate::canonical;
use crate::row::{Row, RowKey};

/// What a row adds to the sum: its SHA-256, the lowest word first.
type HashWords = [u64; 4];

/// The sum of the hashes, as a 256-bit number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Digest(HashWords);

impl Digest {
    pub(super) fn add(&mut self, row: &Row) {
        self.add_words(words(row));
    }

    fn add_words(&mut self, words: HashWords) {
        let mut carry = false;
        for (limb, word) in self.0.iter_mut().zip(words) {
            let (sum, over) = limb.overflowing_add(word);
            let (sum, over_again) = sum.overflowing_add(u64::from(carry));
            *limb = sum;
            carry = over || over_again;
        }
    }

    pub(super) fn subtract(&mut self, row: &Row) {
        self.subtract_words(words(row));
    }

    fn subtract_words(&mut self, words: HashWords) {
        let mut borrow = false;
        for (limb, word) in self.0.iter_mut().zip(words) {
            let (difference, under) = limb.overflowing_sub(word);
            let (difference, under_again) = difference.overflowing_sub(u64::from(borrow));
            *limb = difference;
            borrow = under || under_again;
        }
    }

    pub(super) fn value(self) -> [u8; 32] {
        let mut value = [0; 32];
        for (bytes, limb) in value.chunks_exact_mut(8).zip(self.0) {
            bytes.copy_from_slice(&limb.to_le_bytes());
        }
        value
    }
}

/// A digest that defers hashing changed rows, so that a row that many entries change is hashed once for all of them.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyDigest {
    digest: Digest,
    /// For each changed row, the old content that `digest` still includes.
    outdated: BTreeMap<RowKey, Row>,
    /// The hashes of rows that have changed before and are likely to change again, so that they can be subtracted without hashing again.
    /// Most rows never change, and are not cached.
    cached_hashes: BTreeMap<RowKey, HashWords>,
}

impl LazyDigest {
    pub(super) fn add_row(&mut self, row: &Row) {
        self.digest.add(row);
    }

    pub(super) fn subtract_row(&mut self, row: &Row) {
        self.digest.subtract(row);
    }

    /// Records that a row has changed from `before` to `after`. `None` means that the row does not exist.
    pub(super) fn changed(&mut self, key: &RowKey, before: Option<Row>, after: Option<&Row>) {
        if self.outdated.contains_key(key) {
            return;
        }
        match before {
            Some(before) => drop(self.outdated.insert(key.clone(), before)),
            None => after.into_iter().for_each(|row| self.add_row(row)),
        }
    }

    /// Applies all pending changes to the digest; `get` returns a row's current content.
    pub(super) fn flush(&mut self, get: impl Fn(&RowKey) -> Option<Row>) {
        for (key, before) in std::mem::take(&mut self.outdated) {
            let after = get(&key);
            if after.as_ref() == Some(&before) {
                continue;
            }
            self.digest.subtract_words(self.cached_hashes.remove(&key).unwrap_or_else(|| words(&before)));
            if let Some(after) = after {
                let words = words(&after);
                self.digest.add_words(words);
                self.cached_hashes.insert(key, words);
            }
        }
    }

    /// The digest as if all pending changes were applied.
    pub(super) fn value(&self, get: impl Fn(&RowKey) -> Option<Row>) -> [u8; 32] {
        let mut digest = self.digest;
        for (key, before) in &self.outdated {
            digest.subtract_words(self.cached_hashes.get(key).copied().unwrap_or_else(|| words(before)));
            get(key).iter().for_each(|row| digest.add(row));
        }
        digest.value()
    }
}

/// Always equal, so that comparing two states compares only their rows; the digest is derived from those.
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
        let (mut forward, mut backward) = (Digest::default(), Digest::default());
        for now in 0..100 {
            forward.add(&row(now));
            backward.add(&row(99 - now));
        }
        assert_eq!(forward, backward);
        for now in 0..100 {
            forward.subtract(&row(now));
        }
        assert_eq!(forward, Digest::default());
    }

    #[test]
    fn many_changes_to_a_row_give_the_same_digest_as_one() {
        let key = RowKey::Clock;
        let mut lazy_digest = LazyDigest::default();
        lazy_digest.changed(&key, None, Some(&row(1)));
        for now in 2..=5 {
            lazy_digest.changed(&key, Some(row(now - 1)), Some(&row(now)));
        }
        let mut expected = Digest::default();
        expected.add(&row(5));
        let get = |_: &RowKey| Some(row(5));
        assert_eq!(lazy_digest.value(get), expected.value());
        lazy_digest.flush(get);
        assert!(lazy_digest.outdated.is_empty());
        assert_eq!(lazy_digest.value(|_| panic!("nothing is behind")), expected.value());
        // Now the row's hash is cached.
        lazy_digest.changed(&key, Some(row(5)), Some(&row(6)));
        lazy_digest.changed(&key, Some(row(6)), Some(&row(5)));
        assert_eq!(lazy_digest.value(get), expected.value());
        lazy_digest.flush(get);
        assert_eq!(lazy_digest.value(get), expected.value());
        // The row changes from 5 to 7 and back, with a flush after each change.
        for now in [7, 5] {
            lazy_digest.changed(&key, Some(row(12 - now)), Some(&row(now)));
            lazy_digest.flush(|_| Some(row(now)));
        }
        assert_eq!(lazy_digest.value(get), expected.value());
        // The row is removed, and then added again unchanged.
        lazy_digest.changed(&key, Some(row(5)), None);
        assert_eq!(lazy_digest.value(|_| None), Digest::default().value());
        lazy_digest.changed(&key, None, Some(&row(5)));
        assert_eq!(lazy_digest.value(get), expected.value());
    }

    #[test]
    fn a_carry_propagates_to_the_last_word() {
        let mut digest = Digest([u64::MAX; 4]);
        digest.add(&row(1));
        digest.subtract(&row(1));
        assert_eq!(digest, Digest([u64::MAX; 4]));
    }
}
