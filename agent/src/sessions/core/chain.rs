//! Decides what a checkpoint within a turn builds on, and when the store can drop its packs (rule S13 in docs/internals/protocol.md).
//!
//! Such a checkpoint is temporary. It builds on the one before it, so that a step uploads only its own changes. The newest of them and
//! those that it builds on are the *chain*. A restore needs every pack of the chain, so a long chain is shortened: the next checkpoint
//! builds on an earlier link, and its one pack replaces the later ones.

use stratavore_checkpoint::{Checkpoint, Pack};
use stratavore_journal::{CheckpointReason, CheckpointRecord};

const LINKS_MAX: usize = 16;
/// Limits the old versions of a large file that every step rewrites. The chain's largest pack does not count.
const BYTES_MAX: u64 = 64 << 20;
/// A replaced pack stays at least this long while the turn lasts, because a diff, a fork or a backup may be reading it.
const GRACE_MS: u64 = 30_000;

#[derive(Debug, Clone, Default)]
pub struct Chain {
    /// The oldest first, each with the size of the packs that it adds.
    links: Vec<(Checkpoint, u64)>,
    /// The packs that no checkpoint needs any more, each with the time since when, the oldest first.
    replaced: Vec<(Pack, u64)>,
    /// The packs that the newest checkpoint has released for deletion.
    obsolete: Vec<Pack>,
}

impl Chain {
    /// Takes in a new checkpoint. `permanent` is the newest permanent one before it.
    pub(super) fn add(&mut self, record: &CheckpointRecord, permanent: Option<&Checkpoint>) {
        let packs = &record.checkpoint.packs;
        if let Some(((last, _), permanent)) = self.links.last().zip(permanent) {
            let is_replaced =
                |pack: &&Pack| !pack.shared && !packs.contains(pack) && !permanent.packs.contains(pack);
            self.replaced
                .extend(last.packs.iter().filter(is_replaced).map(|pack| (pack.clone(), record.at_ms)));
        }
        let due = if record.why == CheckpointReason::Work {
            self.links.retain(|(link, _)| link.packs.len() < packs.len() && packs.starts_with(&link.packs));
            let known = self.links.last().map(|(link, _)| link).or(permanent);
            let added = packs.iter().filter(|pack| known.is_none_or(|known| !known.packs.contains(pack)));
            let bytes = added.fold(0, |sum, pack| pack.bytes.saturating_add(sum));
            self.links.push((record.checkpoint.clone(), bytes));
            self.count_due(record.at_ms)
        } else {
            self.links.clear();
            self.replaced.len()
        };
        self.obsolete = self.replaced.drain(..due).map(|(pack, _)| pack).collect();
    }

    /// Packs are released in batches, since each batch also costs a clean-up of the vault.
    fn count_due(&self, now_ms: u64) -> usize {
        let older_than = |age_ms: u64| {
            self.replaced.iter().take_while(|(_, since)| now_ms.abs_diff(*since) >= age_ms).count()
        };
        if older_than(2 * GRACE_MS) > 0 { older_than(GRACE_MS) } else { 0 }
    }

    /// A new run starts from the newest checkpoint, which makes that one permanent.
    pub(super) fn end(&mut self) {
        self.links.clear();
        self.obsolete.clear();
    }

    /// What the next temporary checkpoint builds on. `None` stands for the newest permanent checkpoint.
    #[must_use]
    pub fn next_base(&self) -> Option<&Checkpoint> {
        let sizes = || self.links.iter().map(|(_, bytes)| *bytes);
        let extra_bytes = sizes().fold(0, u64::saturating_add) - sizes().max().unwrap_or(0);
        let mut kept = self.links.len();
        if kept >= LINKS_MAX || extra_bytes > BYTES_MAX {
            // A pack that is larger than all later ones together is not worth uploading again.
            let mut merged_bytes = 0;
            while kept > 0 && (kept > self.links.len() / 2 || self.links[kept - 1].1 <= merged_bytes) {
                kept -= 1;
                merged_bytes = self.links[kept].1.saturating_add(merged_bytes);
            }
        }
        self.links[..kept].last().map(|(link, _)| link)
    }

    pub fn links(&self) -> impl ExactSizeIterator<Item = &Checkpoint> {
        self.links.iter().map(|(link, _)| link)
    }

    /// Call it once the store has the newest checkpoint's record.
    pub fn take_obsolete(&mut self) -> Vec<Pack> {
        std::mem::take(&mut self.obsolete)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Plays 2,000 steps, two seconds apart. `size` gives the bytes of a pack with the changes of a range of steps.
    /// Returns the bytes that were uploaded, and the most that the store held.
    fn play(size: impl Fn(std::ops::Range<u64>) -> u64) -> (u64, u64) {
        let permanent = Checkpoint::default();
        let mut chain = Chain::default();
        let mut stored = BTreeSet::new();
        let mut uploaded = 0;
        let mut peak = 0;
        for step in 1..=2000 {
            let is_last = step == 2000;
            let base = chain.next_base().filter(|_| !is_last).unwrap_or(&permanent);
            let bytes = size(base.packs.last().map_or(0, |pack| pack.copy)..step);
            let packs = [&base.packs[..], &[Pack { bytes, copy: step, ..Pack::default() }]].concat();
            stored.insert((step, bytes));
            uploaded += bytes;
            let why = if is_last { CheckpointReason::Turn } else { CheckpointReason::Work };
            let checkpoint = Checkpoint { packs: packs.clone(), ..Checkpoint::default() };
            chain.add(&CheckpointRecord { turn: 0, why, at_ms: step * 2000, checkpoint }, Some(&permanent));
            peak = peak.max(stored.iter().map(|(_, bytes)| bytes).sum());
            for pack in chain.take_obsolete() {
                assert!(stored.remove(&(pack.copy, pack.bytes)), "a pack is deleted once");
            }
            assert!(
                packs.len() <= LINKS_MAX
                    && packs.iter().all(|pack| stored.contains(&(pack.copy, pack.bytes)))
            );
        }
        assert_eq!(stored.len(), 1, "the end of the turn leaves only its own pack");
        (uploaded, peak)
    }

    #[test]
    fn s13_a_step_uploads_little_more_than_its_own_changes_and_no_needed_pack_is_deleted() {
        const MIB: u64 = 1 << 20;
        let (uploaded, _) = play(|steps| 1000 * (steps.end - steps.start));
        assert!(uploaded < 8 * 2000 * 1000, "each step adds a file: {uploaded}");
        let (uploaded, _) = play(|steps| 1000 + if steps.contains(&3) { 40 * MIB } else { 0 });
        assert!(uploaded < 3 * 41 * MIB, "one step adds a large file: {uploaded}");
        let (_, peak) = play(|_| 10 * MIB);
        assert!(peak < 50 * 10 * MIB, "each step rewrites a large file: {peak}");
    }
}
