//! Keeps the nodes in sync with the archive, the session store's copy in object storage. A node adopts streams (append-only
//! files) that only the archive has: it adds them to its catalog without fetching their bytes. The leader also uploads new bytes
//! and deletes removed streams. Times are counted in rounds of `Pace::round`, one second by default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use tokio::time::Instant;

use super::evict::EVICTION_PERCENT;
use super::object::{BLOCK, Object, reach};
use super::{Archive, Contents, record_outcome};
use crate::disk::{make_dir, unless_deleted};
use crate::node::{Node, blocking, lock};
use crate::wire::{Entry, Point};
use crate::{Error, Key, Result};

/// How many rounds new bytes wait for more before upload, unless they are prioritized.
const UPLOAD_DELAY_ROUNDS: u32 = 45;
/// The rounds until the archive is listed again, to find objects that it has lost or that a former leader has added.
const RELIST_ROUNDS: u32 = 6 * 3600;
/// A block with this many objects is compacted.
const OBJECTS_MAX: usize = 16;

/// The leader's view of the archive since the last listing, and its pending work.
struct UploadPlan {
    contents: Contents,
    listed: Instant,
    cursor: u64,
    /// The streams to upload or delete, each with the time at which it is due.
    due: BTreeMap<Key, Instant>,
    failed: BTreeMap<Key, Error>,
}

impl Node {
    pub(crate) async fn keep_archive(self: &Arc<Self>) {
        let Some(archive) = &self.archive else { return std::future::pending().await };
        tokio::join!(self.exchange(archive).boxed(), self.evict(archive).boxed());
    }

    async fn exchange(self: &Arc<Self>, archive: &Archive) {
        let (mut plan, mut pause) = (None::<UploadPlan>, 0.25);
        loop {
            let leads = self.cluster.is_leader() && self.disk.is_caught_up();
            plan.take_if(|plan| !leads || plan.listed.elapsed() > self.pace.round * RELIST_ROUNDS);
            let needed = {
                let status = lock(&archive.status);
                status.needed.is_some() && !status.adopted
            };
            let outcome = match &mut plan {
                Some(plan) => self.run_due_jobs(archive, plan).await,
                None if leads || needed => self.adopt(archive).await.map(|new| plan = Some(new)),
                None => Ok(()),
            };
            pause = if outcome.is_ok() { 0.25 } else { f64::min(pause * 2.0, 5.0) };
            let failed = plan.as_ref().and_then(|plan| plan.failed.values().next().cloned());
            record_outcome(
                &mut lock(&archive.status).upload_error,
                &outcome.and_then(|()| failed.map_or(Ok(()), Err)),
            );
            self.rest(pause).await;
        }
    }

    /// Lists the archive, and adds its tombstones and the streams that no node has to this node's catalog.
    async fn adopt(self: &Arc<Self>, archive: &Archive) -> Result<UploadPlan> {
        let is_first_use = self.disk.is_caught_up() && !self.disk.catalog().any(|state| state.archived > 0);
        if let (Some(dir), true) = (archive.config.directory(), is_first_use) {
            blocking(move || Ok(make_dir(&dir)))
                .await?
                .map_err(|error| archive.config.archive_error(&error))?;
        }
        let mut contents = archive.contents().await?;
        let tombstones = contents.tombstones.clone();
        self.work(move |node| tombstones.iter().try_for_each(|key| node.disk.set_tombstone(key))).await?;
        for (key, objects) in &mut contents.streams {
            let end = reach(objects, Point::default());
            unless_deleted(self.adopt_stream(archive, key, end).await)?;
            tokio::task::consume_budget().await;
        }
        self.work(|node| node.disk.sync()).await?;
        lock(&archive.status).adopted = true;
        Ok(UploadPlan {
            contents,
            listed: Instant::now(),
            cursor: 0,
            due: BTreeMap::new(),
            failed: BTreeMap::new(),
        })
    }

    async fn adopt_stream(self: &Arc<Self>, archive: &Archive, key: &Key, end: Point) -> Result<()> {
        let own = self.disk.state(key)?;
        // Skip a stream that the nodes have in full. If this node merely lags, it fetches the bytes from the other nodes.
        if own.end.offset >= end.offset
            || (self.disk.is_caught_up() && self.query_states(key).await?.longest().end.offset >= end.offset)
        {
            return Ok(());
        }
        if own.held() > 0 {
            match self.verify_archived(archive, key, own).await {
                Err(Error::Conflict(why)) => {
                    tracing::error!(why, "the nodes' copy is kept");
                    return Ok(());
                }
                other => other?,
            }
        }
        let key = key.clone();
        self.work(move |node| node.disk.evict_up_to(&key, end)).await
    }

    /// Adds changed streams to the plan, and returns the archived lengths that the catalog has wrong.
    fn update_plan(&self, plan: &mut UploadPlan) -> Vec<(Key, u64)> {
        let (now, mut corrections) = (Instant::now(), Vec::new());
        for Entry { key, state } in self.disk.changes(&mut plan.cursor) {
            let streams = &mut plan.contents.streams;
            if state.deleted {
                let last = if key.is_scope() { Key::new(&key.scope, u64::MAX, "~") } else { key.clone() };
                let remains = streams.extract_if(key.clone()..=last, |_, _| true).count();
                if !plan.contents.tombstones.remove(&key) || remains > 0 {
                    plan.due.insert(key, now);
                }
                continue;
            }
            let archived = streams.get_mut(&key).map_or(0, |objects| reach(objects, Point::default()).offset);
            if archived != state.archived {
                corrections.push((key.clone(), archived));
            }
            if archived < state.end.offset {
                plan.due.entry(key).or_insert_with(|| now + self.pace.round * UPLOAD_DELAY_ROUNDS);
            }
        }
        corrections
    }

    /// Runs the uploads and deletions that are due. Fails if none of them succeeded.
    async fn run_due_jobs(self: &Arc<Self>, archive: &Archive, plan: &mut UploadPlan) -> Result<()> {
        loop {
            let corrections = self.update_plan(plan);
            if !corrections.is_empty() {
                self.work(move |node| {
                    corrections.iter().try_for_each(|(key, to)| node.disk.set_archived(key, *to))
                })
                .await?;
            }
            if plan.due.is_empty() || !self.cluster.is_leader() || archive.newest_key().is_err() {
                return Ok(());
            }
            let tight = self.work(|node| Ok(node.disk.is_nearly_full(EVICTION_PERCENT))).await?;
            let jobs = choose(archive, plan, tight);
            let run = |(key, mut objects): (Key, Vec<Object>)| async move {
                (self.sync_stream(archive, &key, &mut objects).await, key, objects)
            };
            let done: Vec<_> = stream::iter(jobs).map(run).buffer_unordered(8).collect().boxed().await;
            let has_failed = done.iter().all(|(result, ..)| result.is_err());
            let (mut outcome, mut more) = (Ok(()), done.len() == JOBS_MAX);
            for (result, key, objects) in done {
                plan.failed.remove(&key);
                match result {
                    Ok(true) => drop(plan.due.remove(&key)),
                    Ok(false) => more |= plan.due.insert(key.clone(), Instant::now()).is_some(),
                    Err(error) => {
                        plan.due.insert(key.clone(), Instant::now() + self.pace.round * 5);
                        plan.failed.insert(key.clone(), error.clone());
                        outcome = Err(error);
                    }
                }
                if !objects.is_empty() {
                    plan.contents.streams.insert(key, objects);
                }
            }
            if has_failed || !more {
                return if has_failed { outcome } else { Ok(()) };
            }
        }
    }

    /// Uploads the next object of a stream, or deletes the stream from the archive. Only one object is uploaded, so that a large
    /// stream delays no other. Returns true if nothing is left to do.
    async fn sync_stream(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        objects: &mut Vec<Object>,
    ) -> Result<bool> {
        if self.disk.state(key).is_ok() {
            let uploaded = self.upload(archive, key, objects).await;
            // Check again: the stream may have been deleted during the upload, and this node may no longer be the leader.
            if self.disk.state(key).is_ok() && uploaded != Err(Error::Deleted) {
                return uploaded;
            }
        }
        objects.clear();
        let scope = Key::of_scope(&key.scope);
        archive
            .set_tombstone(if self.disk.state(&scope).is_err() { &scope } else { key })
            .await
            .map(|()| true)
    }

    async fn upload(
        self: &Arc<Self>,
        archive: &Archive,
        key: &Key,
        objects: &mut Vec<Object>,
    ) -> Result<bool> {
        // Upload only bytes that a majority has, since other bytes may still be replaced. An empty append returns that length.
        let length = self.append(key, 0, Bytes::new()).await?;
        let base = self.disk.state(key)?.base;
        let from = match reach(objects, Point::default()).offset {
            // Bytes that are already lost must not keep the rest out of the archive.
            from if from < base.offset && reach(objects, base).offset < length => reach(objects, base).offset,
            from => from,
        };
        if from >= length {
            return Ok(true);
        }
        let block = from - from % BLOCK;
        let to = length.min(block + BLOCK);
        let inside = |object: &Object| object.start.offset >= block && object.end.offset <= to;
        let small: Vec<_> = objects.iter().copied().filter(inside).collect();
        let should_compact =
            small.len() >= OBJECTS_MAX && small.iter().any(|object| object.start.offset == block);
        let joined = if should_compact { self.fetch_all(key, block, to).await.ok() } else { None };
        if let Some(joined) = joined {
            let object = archive.put(key, joined).await?;
            archive.get(key, object).await?;
            objects.retain(|other| !inside(other));
            objects.push(object);
            archive
                .remove(small.iter().filter(|old| **old != object).map(|old| old.path(key)).collect())
                .await?;
        } else {
            objects.push(archive.put(key, self.fetch_all(key, from, to).await?).await?);
        }
        let (key, archived) = (key.clone(), reach(objects, Point::default()).offset);
        self.work(move |node| node.disk.set_archived(&key, archived)).await?;
        Ok(archived >= length)
    }
}

/// Streams processed between two checks for changes.
const JOBS_MAX: usize = 64;

/// The due streams that have waited longest, with their objects. With `tight`, the disk is nearly full and uploads are not
/// delayed.
fn choose(archive: &Archive, plan: &mut UploadPlan, tight: bool) -> Vec<(Key, Vec<Object>)> {
    let (now, prioritized) = (Instant::now(), lock(&archive.status).prioritized.clone());
    let mut first = BTreeSet::new();
    for (key, at) in &mut plan.due {
        if (tight || prioritized.contains_key(&key.scope)) && !plan.failed.contains_key(key) {
            *at = now.min(*at);
        }
        if *at <= now && first.insert((*at, key)) && first.len() > JOBS_MAX {
            first.pop_last();
        }
    }
    first
        .into_iter()
        .map(|(_, key)| (key.clone(), plan.contents.streams.remove(key).unwrap_or_default()))
        .collect()
}
