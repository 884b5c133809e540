//! Replaces this node's damaged state with a snapshot from a peer, while the node runs (rule P24 in docs/protocol.md).

use std::io;

use openraft::LogIdOptionExt;

use super::{StateStore, applied_index_of};
use crate::log::store::LogStore;
use crate::state::snapshot::{self, SnapshotDir};
use crate::types::SnapshotMeta;

/// Entries replayed at a time.
const REPLAY_CHUNK: u64 = 1024;

impl StateStore {
    /// Replaces the state in use with a peer's snapshot. Entries that this node had applied after the snapshot are replayed from its own
    /// log, so that the applied position does not move back. No new entries are applied meanwhile. Returns the applied index.
    ///
    /// # Errors
    /// When the snapshot is ahead of this node's applied position, or the entries after the snapshot have been purged. The caller avoids
    /// the first case by waiting.
    pub(crate) fn rebuild(
        &self,
        log: &LogStore,
        meta: &SnapshotMeta,
        source: &SnapshotDir,
    ) -> io::Result<u64> {
        let prepared = snapshot::prepare(self, meta, source)?;
        let _writing = self.lock_for_writing();
        // An image is a state in memory, with its log position. This one is the snapshot's; `self.image()` is the one in use.
        let (db, mut image) = (prepared.db, prepared.image);
        let upto = applied_index_of(&self.image());
        let mut next = image.applied.next_index();
        if next > upto + 1 {
            return Err(io::Error::other(format!(
                "the snapshot is at {}, this node has applied {upto}",
                next - 1
            )));
        }
        while next <= upto {
            let end = (next + REPLAY_CHUNK).min(upto + 1);
            let entries = log.entries(next, end)?;
            next += entries.len() as u64;
            self.replay(&mut image, &db, &entries)?;
        }
        snapshot::activate(self, meta, db, image, prepared.snapshot_path)?;
        Ok(upto)
    }
}
