//! Replaces this node's damaged copy of the replicated state with a snapshot from a peer, while the node runs (rule P24 in
//! docs/internals/protocol.md).

use std::io;

use openraft::LogIdOptionExt;

use super::{StateStore, applied_index_of};
use crate::log::store::LogStore;
use crate::state::snapshot::{self, SnapshotDir};
use crate::types::SnapshotMeta;

/// The maximum number of log entries that are read and replayed at a time.
const REPLAY_CHUNK_ENTRIES: u64 = 1024;

impl StateStore {
    /// Replaces the current state with a peer's snapshot. This node might already have applied entries that are newer than the
    /// snapshot. They are replayed from its own Raft log, so that its applied index does not move back. No new entries are
    /// applied meanwhile. Returns the applied index.
    ///
    /// # Errors
    /// Fails if the snapshot is ahead of this node's applied index. The caller avoids this by waiting for the node to catch up.
    /// Also fails if the entries after the snapshot have been purged from the log.
    pub(crate) fn rebuild(
        &self,
        log: &LogStore,
        meta: &SnapshotMeta,
        snapshot_dir: &SnapshotDir,
    ) -> io::Result<u64> {
        // Load the snapshot into a new database. The node keeps using the old one until `activate` switches over.
        let prepared = snapshot::prepare(self, meta, snapshot_dir)?;
        let _write_guard = self.lock_for_writing();
        // An *image* is the replicated state in memory, together with its applied index. `image` was loaded from the snapshot,
        // whereas `self.image()` is the damaged image that is still in use.
        let (db, mut image) = (prepared.db, prepared.image);
        let applied_index = applied_index_of(&self.image());
        let mut next_index = image.applied.next_index();
        if next_index > applied_index + 1 {
            return Err(io::Error::other(format!(
                "the snapshot is at log index {}, but this node has applied only up to {applied_index}",
                next_index - 1
            )));
        }
        while next_index <= applied_index {
            let end = (next_index + REPLAY_CHUNK_ENTRIES).min(applied_index + 1);
            let entries = log.read_entries(next_index, end)?;
            next_index += entries.len() as u64;
            self.replay(&mut image, &db, &entries)?;
        }
        snapshot::activate(self, meta, db, image, prepared.snapshot_path)?;
        Ok(applied_index)
    }
}
