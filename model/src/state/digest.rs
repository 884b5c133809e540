//! The digest: a hash over all rows (records) of the replicated state. Nodes compare digests to check that their states are equal
//! (rule P24 in docs/internals/protocol.md).
//!
//! The digest is the sum of the rows' SHA-256 hashes modulo 2^256. Because it is a sum, the order of the rows does not matter,
//! and a changed row is handled by subtracting its old hash and adding the new one. The cluster version selects the
//! [`Format`] in which rows are hashed.

use std::collections::BTreeMap;

use crate::state::canonical::Format;
use crate::state::row::{Row, RowKey};

/// A 256-bit number as four 64-bit words, the least significant word first.
type HashWords = [u64; 4];

/// The sum of the hashes, as a 256-bit number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Digest {
    sum: HashWords,
    format: Format,
}

impl Digest {
    /// The digest of a state with these rows, in any order.
    pub(super) fn of(rows: impl IntoIterator<Item = Row>) -> Self {
        // Only the cluster's row tells the format, so the rows before it are summed in both.
        let mut candidates =
            Vec::from([Format::Untagged, Format::Tagged].map(|format| Self { sum: [0; 4], format }));
        for row in rows {
            if let Row::Cluster(cluster) = &row
                && candidates.len() > 1
            {
                candidates.retain(|digest| digest.format == Format::of_cluster_version(cluster.version));
            }
            candidates.iter_mut().for_each(|digest| digest.add(&row));
        }
        candidates[0]
    }

    fn hash_row(&self, row: &Row) -> HashWords {
        let hash = self.format.hash(row);
        let mut words = [0; 4];
        for (word, bytes) in words.iter_mut().zip(hash.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        words
    }

    fn add(&mut self, row: &Row) {
        self.add_words(self.hash_row(row));
    }

    fn add_words(&mut self, words: HashWords) {
        let mut carry = false;
        for (digest_word, word) in self.sum.iter_mut().zip(words) {
            let (sum, overflowed) = digest_word.overflowing_add(word);
            let (sum, carry_overflowed) = sum.overflowing_add(u64::from(carry));
            *digest_word = sum;
            carry = overflowed || carry_overflowed;
        }
    }

    fn subtract_words(&mut self, words: HashWords) {
        let mut borrow = false;
        for (digest_word, word) in self.sum.iter_mut().zip(words) {
            let (difference, underflowed) = digest_word.overflowing_sub(word);
            let (difference, borrow_underflowed) = difference.overflowing_sub(u64::from(borrow));
            *digest_word = difference;
            borrow = underflowed || borrow_underflowed;
        }
    }

    pub(super) fn to_bytes(self) -> [u8; 32] {
        let mut value = [0; 32];
        for (bytes, digest_word) in value.as_chunks_mut::<8>().0.iter_mut().zip(self.sum) {
            *bytes = digest_word.to_le_bytes();
        }
        value
    }
}

/// A digest that defers the hashing of changed rows until [`Self::flush`]. A row that changes many times between two flushes is
/// then hashed only once.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyDigest {
    digest: Digest,
    /// For each row that has changed since the last flush, the old content, whose hash `digest` still includes.
    pending_changes: BTreeMap<RowKey, Row>,
    /// The hashes that `flush` has computed for changed rows. A row that has changed is likely to change again. The next flush
    /// can then subtract the cached hash instead of hashing the old content. Most rows never change, and are not in this cache.
    cached_hashes: BTreeMap<RowKey, HashWords>,
}

impl LazyDigest {
    pub(super) fn of(rows: impl IntoIterator<Item = Row>) -> Self {
        Self { digest: Digest::of(rows), ..Self::default() }
    }

    pub(super) const fn format(&self) -> Format {
        self.digest.format
    }

    /// Records that a row has changed from `before` to `after`. `None` means that the row does not exist.
    pub(super) fn record_change(&mut self, key: &RowKey, before: Option<Row>, after: Option<&Row>) {
        if self.pending_changes.contains_key(key) {
            return;
        }
        match before {
            Some(before) => drop(self.pending_changes.insert(key.clone(), before)),
            None => after.into_iter().for_each(|row| self.digest.add(row)),
        }
    }

    /// Applies all pending changes to the digest; `current_row` returns a row's current content.
    pub(super) fn flush(&mut self, current_row: impl Fn(&RowKey) -> Option<Row>) {
        for (key, before) in std::mem::take(&mut self.pending_changes) {
            let after = current_row(&key);
            if after.as_ref() == Some(&before) {
                continue;
            }
            let old_words = self.cached_hashes.remove(&key).unwrap_or_else(|| self.digest.hash_row(&before));
            self.digest.subtract_words(old_words);
            if let Some(after) = after {
                let words = self.digest.hash_row(&after);
                self.digest.add_words(words);
                self.cached_hashes.insert(key, words);
            }
        }
    }

    /// The digest as if all pending changes were applied.
    pub(super) fn value(&self, current_row: impl Fn(&RowKey) -> Option<Row>) -> [u8; 32] {
        let mut digest = self.digest;
        for (key, before) in &self.pending_changes {
            digest.subtract_words(
                self.cached_hashes.get(key).copied().unwrap_or_else(|| self.digest.hash_row(before)),
            );
            current_row(key).iter().for_each(|row| digest.add(row));
        }
        digest.to_bytes()
    }
}

/// Any two `LazyDigest`s are equal, so that comparing two states ignores their digests. A digest is only derived from the rows.
impl PartialEq for LazyDigest {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LazyDigest {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClockRecord;
    use crate::time::Millis;

    fn row(now: u64) -> Row {
        Row::Clock(ClockRecord { now: Millis(now), ..ClockRecord::default() })
    }

    #[test]
    fn order_does_not_matter_and_subtracting_undoes_adding() {
        let (mut forward, mut backward) = (Digest::default(), Digest::default());
        for now in 0..100 {
            forward.add(&row(now));
            backward.add(&row(99 - now));
        }
        assert_eq!(forward, backward);
        for now in 0..100 {
            forward.subtract_words(forward.hash_row(&row(now)));
        }
        assert_eq!(forward, Digest::default());
    }

    #[test]
    fn many_changes_to_a_row_give_the_same_digest_as_one() {
        let key = RowKey::Clock;
        let mut lazy_digest = LazyDigest::default();
        lazy_digest.record_change(&key, None, Some(&row(1)));
        for now in 2..=5 {
            lazy_digest.record_change(&key, Some(row(now - 1)), Some(&row(now)));
        }
        let mut expected = Digest::default();
        expected.add(&row(5));
        let current_row = |_: &RowKey| Some(row(5));
        assert_eq!(lazy_digest.value(current_row), expected.to_bytes());
        lazy_digest.flush(current_row);
        assert!(lazy_digest.pending_changes.is_empty());
        assert_eq!(
            lazy_digest.value(|_| panic!("no change is pending, so no row should be read")),
            expected.to_bytes()
        );
        // Now the row's hash is cached.
        lazy_digest.record_change(&key, Some(row(5)), Some(&row(6)));
        lazy_digest.record_change(&key, Some(row(6)), Some(&row(5)));
        assert_eq!(lazy_digest.value(current_row), expected.to_bytes());
        lazy_digest.flush(current_row);
        assert_eq!(lazy_digest.value(current_row), expected.to_bytes());
        // The row changes from 5 to 7 and back, with a flush after each change.
        for (before, after) in [(5, 7), (7, 5)] {
            lazy_digest.record_change(&key, Some(row(before)), Some(&row(after)));
            lazy_digest.flush(|_| Some(row(after)));
        }
        assert_eq!(lazy_digest.value(current_row), expected.to_bytes());
        // The row is removed, and then added again unchanged.
        lazy_digest.record_change(&key, Some(row(5)), None);
        assert_eq!(lazy_digest.value(|_| None), Digest::default().to_bytes());
        lazy_digest.record_change(&key, None, Some(&row(5)));
        assert_eq!(lazy_digest.value(current_row), expected.to_bytes());
    }

    #[test]
    fn a_carry_propagates_to_the_last_word() {
        let mut digest = Digest { sum: [u64::MAX; 4], ..Digest::default() };
        digest.add(&row(1));
        digest.subtract_words(digest.hash_row(&row(1)));
        assert_eq!(digest.sum, [u64::MAX; 4]);
    }
}
