//! Frees disk space on this node by evicting streams (the session store's append-only files) that the archive has. The archive is
//! the store's copy in object storage. A stream is evicted only after its bytes were read back from there and checked.

use std::sync::Arc;

use super::object::{BLOCK, furthest_object};
use super::{Archive, record_outcome};
use crate::disk::unless_deleted;
use crate::node::{Node, lock};
use crate::wire::{Entry, State};
use crate::{Error, JOURNAL, Key, Result};

/// Eviction begins at this percentage of the store's size limit, well before the alarm at 80.
pub(super) const EVICTION_PERCENT: u64 = 70;
/// Eviction ends at this percentage.
const EVICTION_END_PERCENT: u64 = 60;

impl Node {
    pub(super) async fn evict(self: &Arc<Self>, archive: &Archive) {
        loop {
            let outcome = self.free_space(archive).await;
            record_outcome(&mut lock(&archive.status).evict_error, &outcome);
            lock(&archive.recent).retain(|reading| reading.at.elapsed() < self.pace.round * 10);
            // A session stays prioritized for upload for a while, since the leader may be the last node to receive its newest
            // bytes.
            lock(&archive.status).prioritized.retain(|_, at| at.elapsed() < self.pace.round * 2);
            self.rest(if outcome.is_ok() { 1.0 } else { 5.0 }).await;
        }
    }

    async fn free_space(self: &Arc<Self>, archive: &Archive) -> Result<()> {
        let mut outcome = Ok(());
        for Entry { key, state } in self.work(|node| Ok(node.eviction_candidates())).await? {
            match self.verify_archived(archive, &key, state).await {
                Ok(()) => {
                    unless_deleted(self.work(move |node| node.disk.evict_up_to(&key, state.end)).await)?
                }
                Err(Error::Deleted) => {}
                Err(unavailable @ Error::Unavailable(_)) => return Err(unavailable),
                Err(error) => outcome = Err(error),
            }
            if !self.work(|node| Ok(node.disk.is_nearly_full(EVICTION_END_PERCENT))).await? {
                break;
            }
        }
        outcome
    }

    /// The candidates for eviction, the oldest first. Journals (the sessions' transcripts) come after all other streams.
    fn eviction_candidates(&self) -> Vec<Entry> {
        if !self.disk.is_nearly_full(EVICTION_PERCENT) {
            return Vec::new();
        }
        let archived =
            |entry: &Entry| entry.state.held() > 0 && entry.state.archived >= entry.state.end.offset;
        let mut eviction_candidates: Vec<_> = self.disk.changes(&mut 0).filter(archived).collect();
        eviction_candidates.sort_by_key(|entry| entry.key.file == JOURNAL);
        eviction_candidates
    }

    /// Reads back from the archive all that this node holds of a stream, and re-uploads anything missing or damaged.
    pub(super) async fn verify_archived(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        own: State,
    ) -> Result<()> {
        let (objects, mut point) = (archive.objects(key).await?, own.base);
        while point.offset < own.end.offset {
            let chunk = match furthest_object(&objects, point.offset) {
                Some(object) => match archive.get(key, object).await {
                    Err(Error::Io(why)) => {
                        tracing::warn!(why, "uploading it again");
                        let sound = self.fetch_all(key, object.start.offset, object.end.offset).await?;
                        let new = archive.put(key, sound).await?;
                        archive.remove(Vec::from_iter((new != object).then(|| object.path(key)))).await?;
                        archive.get(key, new).await?
                    }
                    other => other?,
                },
                None => {
                    // The object may be missing because the stream was deleted without this node's knowledge. Asking a majority
                    // fails in that case.
                    self.query_states(key).await?;
                    let to = own.end.offset.min((point.offset / BLOCK + 1) * BLOCK);
                    let new = archive.put(key, self.fetch_all(key, point.offset, to).await?).await?;
                    archive.get(key, new).await?
                }
            };
            point = point.after(&chunk.part(point.offset, own.end.offset - point.offset).bytes);
        }
        if point == own.end {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "the archive has different data for {key}; give each cluster a prefix of its own"
        )))
    }
}
