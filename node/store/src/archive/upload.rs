//! Keeps the nodes in sync with the archive.
//!
//! In the archive, a stream is divided into *blocks* of a fixed size, and each *object* holds a byte range within one block.
//!
//! A node *adopts* a stream that only the archive has: it adds the stream to its catalog without fetching the bytes. Only the
//! Raft leader uploads new bytes, and removes deleted streams from the archive. Times are counted in *rounds*, which last one
//! second by default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backon::BackoffBuilder;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use tokio::time::Instant;

use super::evict::EVICTION_PERCENT;
use super::object::{BLOCK_BYTES, Object, contiguous_end};
use super::run_blocking;
use super::{Archive, Contents, record_outcome};
use crate::disk::{ignore_deleted, make_dir};
use crate::node::Node;
use crate::wire::{Entry, Point};
use crate::{Error, Key, Result};

/// How many rounds an upload is delayed, so that more bytes can accumulate.
const UPLOAD_DELAY_ROUNDS: u32 = 45;
/// After this many rounds the archive is listed again, to detect lost objects and objects that a former leader has added.
const RELIST_ROUNDS: u32 = 6 * 3600;
/// Each upload adds an object. When a block has this many objects, they are merged into one.
const OBJECTS_PER_BLOCK_MAX: usize = 16;
/// The most streams that are uploaded or deleted before the catalog is checked for changes again.
const JOBS_MAX: usize = 64;

/// What the leader knows about the archive's contents, and the work that the leader still has to do.
struct UploadPlan {
    contents: Contents,
    listed_at: Instant,
    /// The position in the catalog's list of changes up to which the plan is up to date.
    cursor: u64,
    /// The streams to upload or delete, each with the time at which that job is due.
    due: BTreeMap<Key, Instant>,
    /// The streams whose latest job has failed.
    failed: BTreeMap<Key, Error>,
}

impl Node {
    /// Runs the two background loops of the archive, and never returns. One synchronizes with the archive. The other evicts
    /// (deletes) local copies of archived bytes.
    pub(crate) async fn maintain_archive(self: &Arc<Self>) {
        let Some(archive) = &self.archive else { return std::future::pending().await };
        tokio::join!(self.sync_with_archive(archive).boxed(), self.run_eviction_loop(archive).boxed());
    }

    async fn sync_with_archive(self: &Arc<Self>, archive: &Archive) {
        let backoff = self.backoff(0.25, 5.0);
        let (mut plan, mut pauses) = (None::<UploadPlan>, backoff.build());
        loop {
            // A node is caught up if it has all data that the nodes have acknowledged to writers.
            let is_ready_leader = self.cluster.is_leader() && self.disk.is_caught_up();
            plan.take_if(|plan| {
                !is_ready_leader || plan.listed_at.elapsed() > self.pace.round_interval * RELIST_ROUNDS
            });
            // A node that is still catching up requests an adoption, because the archive might have data that the other nodes
            // lack. Such a node has no use for the resulting plan, and drops it in the next iteration.
            let is_adoption_requested = {
                let status = archive.status.lock();
                status.adoption_requested_at.is_some() && !status.is_adoption_finished
            };
            let outcome = match &mut plan {
                Some(plan) => self.run_due_jobs(archive, plan).await,
                None if is_ready_leader || is_adoption_requested => {
                    self.adopt(archive).await.map(|new_plan| plan = Some(new_plan))
                }
                None => Ok(()),
            };
            if outcome.is_ok() {
                pauses = backoff.build();
            }
            let job_error = plan.as_ref().and_then(|plan| plan.failed.values().next().cloned());
            record_outcome(
                &mut archive.status.lock().upload_error,
                &outcome.and_then(|()| job_error.map_or(Ok(()), Err)),
            );
            self.back_off(&mut pauses).await;
        }
    }

    /// Lists the archive, copies the tombstones into this node's catalog, and adopts the streams that no node has in full.
    /// Returns a new plan that is based on the listing.
    async fn adopt(self: &Arc<Self>, archive: &Archive) -> Result<UploadPlan> {
        // If the archive is a directory, create it only on first use, when the catalog records no archived bytes yet. Later, a
        // missing directory must not be mistaken for an empty archive.
        let is_first_use = self.cluster.may_write_archive()
            && self.disk.is_caught_up()
            && !self.disk.catalog().any_state(|state| state.archived > 0);
        if let (Some(dir), true) = (archive.config.local_directory(), is_first_use) {
            run_blocking(move || Ok(make_dir(&dir)))
                .await?
                .map_err(|error| archive.config.archive_error(&error))?;
        }
        // `contents` holds the tombstones and, for each stream, the list of its objects.
        let mut contents = archive.list_contents().await?;
        let tombstones = contents.tombstones.clone();
        self.run_disk_job(move |node| tombstones.iter().try_for_each(|key| node.disk.set_tombstone(key)))
            .await?;
        for (key, objects) in &mut contents.streams {
            let archived_end = contiguous_end(objects, Point::default());
            ignore_deleted(self.adopt_stream(archive, key, archived_end).await)?;
            tokio::task::consume_budget().await;
        }
        self.run_disk_job(|node| node.disk.sync()).await?;
        archive.status.lock().is_adoption_finished = true;
        Ok(UploadPlan {
            contents,
            listed_at: Instant::now(),
            cursor: 0,
            due: BTreeMap::new(),
            failed: BTreeMap::new(),
        })
    }

    /// Adopts one stream, which the archive has up to `archived_end`.
    async fn adopt_stream(self: &Arc<Self>, archive: &Archive, key: &Key, archived_end: Point) -> Result<()> {
        let local_state = self.disk.state(key)?;
        // Skip the stream if this node or another one has at least as much as the archive (`query_states` asks the other nodes).
        // A node that merely lags fetches the bytes from the other nodes.
        if local_state.end.offset >= archived_end.offset
            || (self.disk.is_caught_up()
                && self.query_states(key).await?.longest().end.offset >= archived_end.offset)
        {
            return Ok(());
        }
        // Adopting a stream drops the bytes that this node has of it, so first check that the archive has the same bytes.
        if local_state.local_length() > 0 {
            match self.verify_archived(archive, key, local_state).await {
                Err(Error::Conflict(why)) => {
                    tracing::error!(
                        why,
                        "the archive's copy of a stream differs from the nodes' copy; keeping the nodes' copy"
                    );
                    return Ok(());
                }
                other => other?,
            }
        }
        let key = key.clone();
        // Record in the catalog that all bytes before `archived_end` are in the archive and not on this node.
        self.run_disk_job(move |node| node.disk.evict_up_to(&key, archived_end)).await
    }

    /// Adds changed streams to the plan. The catalog records how many bytes of each stream are in the archive (`state.archived`).
    /// Returns the streams for which that length is wrong, each with the correct length.
    fn update_plan(&self, plan: &mut UploadPlan) -> Vec<(Key, u64)> {
        let (now, mut corrections) = (Instant::now(), Vec::new());
        for Entry { key, state } in self.disk.changes(&mut plan.cursor) {
            let streams = &mut plan.contents.streams;
            if state.deleted {
                // A scope's key sorts before all streams of the scope, and the key built here sorts after them.
                let last_key = if key.is_scope() { Key::new(&key.scope, u64::MAX, "~") } else { key.clone() };
                let archived_stream_count = streams.extract_if(key.clone()..=last_key, |_, _| true).count();
                // The deletion needs a job unless the archive already has the tombstone and none of the deleted streams.
                if !plan.contents.tombstones.remove(&key) || archived_stream_count > 0 {
                    plan.due.insert(key, now);
                }
                continue;
            }
            let archived_length =
                streams.get_mut(&key).map_or(0, |objects| contiguous_end(objects, Point::default()).offset);
            if archived_length != state.archived {
                corrections.push((key.clone(), archived_length));
            }
            if archived_length < state.end.offset {
                plan.due.entry(key).or_insert_with(|| now + self.pace.round_interval * UPLOAD_DELAY_ROUNDS);
            }
        }
        corrections
    }

    /// Runs the uploads and deletions that are due, in batches. Fails if every job of a batch fails.
    async fn run_due_jobs(self: &Arc<Self>, archive: &Archive, plan: &mut UploadPlan) -> Result<()> {
        loop {
            let corrections = self.update_plan(plan);
            if !corrections.is_empty() {
                self.run_disk_job(move |node| {
                    corrections.iter().try_for_each(|(key, length)| node.disk.set_archived(key, *length))
                })
                .await?;
            }
            // Objects are encrypted, so the jobs wait until the cluster has an encryption key.
            let may_write = self.cluster.is_leader() && self.cluster.may_write_archive();
            if plan.due.is_empty() || !may_write || archive.newest_encryption_key().is_err() {
                return Ok(());
            }
            let is_disk_nearly_full =
                self.run_disk_job(|node| Ok(node.disk.is_nearly_full(EVICTION_PERCENT))).await?;
            let jobs = take_due_jobs(archive, plan, is_disk_nearly_full);
            let run_job = |(key, mut objects): (Key, Vec<Object>)| async move {
                (self.sync_stream(archive, &key, &mut objects).await, key, objects)
            };
            let results: Vec<_> = stream::iter(jobs).map(run_job).buffer_unordered(8).collect().boxed().await;
            let all_failed = results.iter().all(|(result, ..)| result.is_err());
            let (mut outcome, mut has_more_work) = (Ok(()), results.len() == JOBS_MAX);
            for (result, key, objects) in results {
                plan.failed.remove(&key);
                // `Ok(true)` means that the stream is done. `Ok(false)` means that it has more bytes to upload.
                match result {
                    Ok(true) => drop(plan.due.remove(&key)),
                    Ok(false) => has_more_work |= plan.due.insert(key.clone(), Instant::now()).is_some(),
                    Err(error) => {
                        plan.due.insert(key.clone(), Instant::now() + self.pace.round_interval * 5);
                        plan.failed.insert(key.clone(), error.clone());
                        outcome = Err(error);
                    }
                }
                if !objects.is_empty() {
                    plan.contents.streams.insert(key, objects);
                }
            }
            if all_failed || !has_more_work {
                return if all_failed { outcome } else { Ok(()) };
            }
        }
    }

    /// Uploads the next object of a stream or, if the stream was deleted, removes it from the archive. Only one object is
    /// uploaded per call, so that a large stream does not delay the others. Returns true if nothing is left to do for this
    /// stream.
    async fn sync_stream(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        objects: &mut Vec<Object>,
    ) -> Result<bool> {
        // `disk.state` fails if the stream or its scope was deleted.
        if self.disk.state(key).is_ok() {
            let uploaded = self.upload_next_object(archive, key, objects).await;
            // Check again, because the stream might have been deleted during the upload. In that case, remove it from the archive
            // now: this node might no longer be the leader, and then it runs no further jobs.
            if self.disk.state(key).is_ok() && uploaded != Err(Error::Deleted) {
                return uploaded;
            }
        }
        objects.clear();
        let scope = Key::of_scope(&key.scope);
        // Writing a tombstone to the archive also removes the objects. If the whole scope was deleted, one tombstone covers it.
        archive
            .set_tombstone(if self.disk.state(&scope).is_err() { &scope } else { key })
            .await
            .map(|()| true)
    }

    /// Uploads at most one object, and updates `objects`. Returns true if the archive then has the whole stream.
    async fn upload_next_object(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        objects: &mut Vec<Object>,
    ) -> Result<bool> {
        // Upload only bytes that a majority of the nodes has, since other bytes might still be replaced. Appending nothing
        // returns the length that a majority has.
        let majority_length = self.append(key, 0, Bytes::new()).await?;
        // This node's copy of the stream begins at `local_start`.
        let local_start = self.disk.state(key)?.base;
        let from = match contiguous_end(objects, Point::default()).offset {
            // The archive has a gap before `local_start`, so those bytes are lost. Upload the bytes after the gap anyway.
            from if from < local_start.offset
                && contiguous_end(objects, local_start).offset < majority_length =>
            {
                contiguous_end(objects, local_start).offset
            }
            from => from,
        };
        if from >= majority_length {
            return Ok(true);
        }
        let block_start = from - from % BLOCK_BYTES;
        let to = majority_length.min(block_start + BLOCK_BYTES);
        let is_in_block = |object: &Object| object.start.offset >= block_start && object.end.offset <= to;
        let block_objects: Vec<_> = objects.iter().copied().filter(is_in_block).collect();
        let should_merge = block_objects.len() >= OBJECTS_PER_BLOCK_MAX
            && block_objects.iter().any(|object| object.start.offset == block_start);
        // `fetch_all` reads a byte range of the stream. To merge, the block is read from its start and uploaded as one object.
        let merged_bytes = if should_merge { self.fetch_all(key, block_start, to).await.ok() } else { None };
        if let Some(merged_bytes) = merged_bytes {
            let object = archive.put(key, merged_bytes).await?;
            // Check that the merged object can be read before removing the objects that it replaces.
            archive.get(key, object).await?;
            objects.retain(|other| !is_in_block(other));
            objects.push(object);
            archive
                .remove(block_objects.iter().filter(|old| **old != object).map(|old| old.path(key)).collect())
                .await?;
        } else {
            objects.push(archive.put(key, self.fetch_all(key, from, to).await?).await?);
        }
        let (key, archived_length) = (key.clone(), contiguous_end(objects, Point::default()).offset);
        self.run_disk_job(move |node| node.disk.set_archived(&key, archived_length)).await?;
        Ok(archived_length >= majority_length)
    }
}

/// Returns up to [`JOBS_MAX`] streams, those that have been due the longest, and moves their object lists out of the plan.
///
/// The upload delay is skipped if the disk is nearly full, because only archived bytes can be evicted. It is also skipped for a
/// *prioritized* scope, one for which a caller has asked for an early upload. A failed job still waits for its retry time.
fn take_due_jobs(
    archive: &Archive,
    plan: &mut UploadPlan,
    is_disk_nearly_full: bool,
) -> Vec<(Key, Vec<Object>)> {
    let (now, prioritized) = (Instant::now(), archive.status.lock().prioritized.clone());
    let mut earliest = BTreeSet::new();
    for (key, due_at) in &mut plan.due {
        if (is_disk_nearly_full || prioritized.contains_key(&key.scope)) && !plan.failed.contains_key(key) {
            *due_at = now.min(*due_at);
        }
        if *due_at <= now && earliest.insert((*due_at, key)) && earliest.len() > JOBS_MAX {
            earliest.pop_last();
        }
    }
    earliest
        .into_iter()
        .map(|(_, key)| (key.clone(), plan.contents.streams.remove(key).unwrap_or_default()))
        .collect()
}
