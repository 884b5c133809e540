//! Frees disk space on a node of the session store. To *evict* a stream is to delete this node's copy of it. A stream is evicted
//! only after its bytes have been read back from the archive and checked.

use std::sync::Arc;

use super::object::{BLOCK_BYTES, furthest_object};
use super::{Archive, record_outcome};
use crate::disk::ignore_deleted;
use crate::node::Node;
use crate::wire::{Entry, StreamState};
use crate::{Error, JOURNAL, Key, Result};

/// Eviction begins when the store has reached this percentage of its size limit. That is well below 80%, where an alarm is
/// raised.
pub(super) const EVICTION_PERCENT: u64 = 70;
/// Eviction ends when the store has shrunk below this percentage of its size limit.
const EVICTION_END_PERCENT: u64 = 60;

impl Node {
    /// Evicts streams whenever space is short. The loop runs once per *round*, the base interval of the store's background tasks.
    /// It also removes expired entries from the archive's read cache and from its list of prioritized uploads. Never returns.
    pub(super) async fn run_eviction_loop(self: &Arc<Self>, archive: &Archive) {
        loop {
            let outcome = self.free_space(archive).await;
            record_outcome(&mut archive.status.lock().evict_error, &outcome);
            archive
                .recent_reads
                .lock()
                .retain(|cached| cached.fetched_at.elapsed() < self.pace.round_interval * 10);
            // A prioritized session is uploaded without the usual delay. The priority lasts for two rounds, because the Raft
            // leader, which does the uploads, might be the last node to receive the session's newest bytes.
            archive
                .status
                .lock()
                .prioritized
                .retain(|_, prioritized_at| prioritized_at.elapsed() < self.pace.round_interval * 2);
            self.sleep_rounds(if outcome.is_ok() { 1.0 } else { 5.0 }).await;
        }
    }

    async fn free_space(self: &Arc<Self>, archive: &Archive) -> Result<()> {
        let mut outcome = Ok(());
        for Entry { key, state } in self.run_disk_job(|node| Ok(node.eviction_candidates())).await? {
            match self.verify_archived(archive, &key, state).await {
                // If the stream was deleted in the meantime, there is nothing left to evict.
                Ok(()) => ignore_deleted(
                    self.run_disk_job(move |node| node.disk.evict_up_to(&key, state.end)).await,
                )?,
                Err(Error::Deleted) => {}
                Err(unavailable @ Error::Unavailable(_)) => return Err(unavailable),
                Err(error) => outcome = Err(error),
            }
            if !self.run_disk_job(|node| Ok(node.disk.is_nearly_full(EVICTION_END_PERCENT))).await? {
                break;
            }
        }
        outcome
    }

    /// Returns the fully archived streams that still take space on this node, or nothing if space is not short. Journals come
    /// after all other streams. Within each of the two groups, the least recently changed stream comes first.
    fn eviction_candidates(&self) -> Vec<Entry> {
        if !self.disk.is_nearly_full(EVICTION_PERCENT) {
            return Vec::new();
        }
        let is_evictable =
            |entry: &Entry| entry.state.local_length() > 0 && entry.state.archived >= entry.state.end.offset;
        // `changes` lists the streams that have changed since a cursor, in the order of their last change. Cursor 0 lists all.
        let mut candidates: Vec<_> = self.disk.changes(&mut 0).filter(is_evictable).collect();
        candidates.sort_by_key(|entry| entry.key.file == JOURNAL);
        candidates
    }

    /// Checks that the archive contains every byte of this node's copy of the stream `key`, by reading those bytes back. Missing
    /// or damaged parts are uploaded again. `local` describes this node's copy.
    pub(super) async fn verify_archived(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        local: StreamState,
    ) -> Result<()> {
        // A point is an offset in the stream, with the checksum of all bytes before that offset. This node's copy reaches from
        // the point `base` to the point `end`.
        let (objects, mut point) = (archive.list_objects(key).await?, local.base);
        while point.offset < local.end.offset {
            // The archive holds a stream as objects, whose byte ranges can overlap. Of the objects that contain this offset, take
            // the one that reaches furthest.
            let chunk = match furthest_object(&objects, point.offset) {
                Some(object) => match archive.get(key, object).await {
                    // This error means that the object is damaged or cannot be decrypted.
                    Err(Error::Io(why)) => {
                        tracing::warn!(why, "an archive object is unreadable and is being uploaded again");
                        // `fetch_all` reads this byte range from any intact copy, starting with this node's own.
                        let intact_chunk =
                            self.fetch_all(key, object.start.offset, object.end.offset).await?;
                        let uploaded = archive.put(key, intact_chunk).await?;
                        // Remove the unreadable object, unless the upload has overwritten it.
                        archive
                            .remove(Vec::from_iter((uploaded != object).then(|| object.path(key))))
                            .await?;
                        archive.get(key, uploaded).await?
                    }
                    other => other?,
                },
                None => {
                    // No object contains this offset. Perhaps the stream was deleted without this node's knowledge, and must not
                    // be uploaded again. `query_states` asks a majority of the nodes, and fails in that case.
                    self.query_states(key).await?;
                    // An object never crosses a multiple of `BLOCK_BYTES`.
                    let upload_end = local.end.offset.min((point.offset / BLOCK_BYTES + 1) * BLOCK_BYTES);
                    let uploaded =
                        archive.put(key, self.fetch_all(key, point.offset, upload_end).await?).await?;
                    archive.get(key, uploaded).await?
                }
            };
            point = point.after(&chunk.part(point.offset, local.end.offset - point.offset).bytes);
        }
        if point == local.end {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "the archive has different data for {key}; give each cluster its own prefix in the object storage"
        )))
    }
}
