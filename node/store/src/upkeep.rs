//! The background loops that maintain this node's part of the session store. Each file holds one stream as compressed pieces, one
//! for each append. The loops remove files that are no longer needed, compact files by merging small pieces, and find and repair
//! damage.
//!
//! The *catalog* lists this node's streams with their states, in the order of their [`Key`]s (names). Its changes are numbered,
//! and a loop's `change_cursor` is the number of the last change that the loop has seen.
//!
//! The loops measure time in *rounds*. A round (`pace.round_interval`) is one second by default.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disk::ignore_deleted;
use crate::node::Node;
use crate::streams::ReportedStates;
use crate::wire::{Entry, StreamState};
use crate::{CHUNK_MAX, Key, Result};

/// How many pieces the file has beyond its allowance of 16 pieces plus one for each 32 KiB. Compaction copies the whole file, so
/// a larger file is allowed more pieces before it is compacted.
fn surplus_pieces(state: StreamState) -> u64 {
    state.pieces.saturating_sub(16 + state.local_length() / (32 * 1024))
}

impl Node {
    /// Removes the files of streams that have no bytes left on this node. Every 60 rounds it also drops the cached data of idle
    /// streams from memory, and obsolete lines from the ledger, the file that records the lengths of the streams.
    pub(crate) async fn remove_unneeded_files(self: &Arc<Self>) {
        let (mut change_cursor, mut to_remove) = (0, Vec::new());
        for round in 1..=u64::MAX {
            to_remove.extend(
                self.disk
                    .changes(&mut change_cursor)
                    .filter(|entry| entry.state.local_length() == 0)
                    .map(|entry| entry.key),
            );
            if !to_remove.is_empty() {
                let remove_and_return_failed = |node: &Self| {
                    Ok(to_remove
                        .into_iter()
                        .filter(|key| node.disk.remove_files_if_unused(key).is_err())
                        .collect())
                };
                to_remove = self.run_disk_job(remove_and_return_failed).await.unwrap_or_default();
            }
            if round % 60 == 0 {
                if let Some(key) = to_remove.first() {
                    tracing::warn!(%key, "the store cannot remove files; check its directory's permissions");
                }
                if let Err(error) = self.run_disk_job(|node| node.disk.trim_cache_and_ledger()).await {
                    tracing::warn!(%error, "the store cannot drop obsolete lines from its ledger file");
                }
            }
            self.sleep_rounds(1.0).await;
        }
    }

    /// Rewrites files that have too many pieces or are damaged. Each file is first written as a temporary *draft*.
    pub(crate) async fn compact_and_repair(self: &Arc<Self>) {
        let (mut change_cursor, mut compaction_times, mut retry_times) =
            (0, BTreeMap::new(), BTreeMap::new());
        // Remove a draft that a crash might have left behind.
        self.run_disk_job(|node| Ok(node.disk.remove_draft()?)).await.ok();
        loop {
            let now = self.machine.now();
            for Entry { key, state } in self.disk.changes(&mut change_cursor) {
                match surplus_pieces(state) {
                    0 => compaction_times.remove(&key),
                    // With a small surplus, wait until the stream has had no append for 20 rounds. Each append moves the time on.
                    1..1000 => compaction_times.insert(key, now + self.pace.round_interval * 20),
                    _ => compaction_times.insert(key, now),
                };
            }
            let mut to_rewrite = self.disk.catalog().damaged.clone();
            retry_times.retain(|_, time| *time > now);
            to_rewrite
                .extend(compaction_times.extract_if(.., |_, time| *time <= now).take(32).map(|(key, _)| key));
            to_rewrite.retain(|key| !retry_times.contains_key(key));
            for key in to_rewrite {
                let began = self.machine.now();
                if let Err(error) = ignore_deleted(self.rewrite(&key).await) {
                    tracing::debug!(%key, %error, "cannot compact or repair the stream now");
                    let retry_delay = (self.machine.elapsed(began) * 10).min(self.pace.round_interval * 60);
                    retry_times.insert(key, self.machine.now() + retry_delay);
                }
                self.run_disk_job(|node| Ok(node.disk.remove_draft()?)).await.ok();
            }
            self.sleep_rounds(1.0).await;
        }
    }

    /// Rewrites a stream's file in large pieces. Bytes that are damaged on this node are fetched from another copy of the stream.
    async fn rewrite(self: &Arc<Self>, key: &Key) -> Result<()> {
        let state = self.disk.state(key)?;
        // The other copies are on the nodes that vote in Raft, so do nothing until this node knows which nodes those are.
        if self.cluster.voters().is_empty() {
            return Ok(());
        }
        let mut draft = self.run_disk_job(move |node| node.disk.create_draft(state)).await?;
        while draft.end().offset < state.end.offset {
            let (offset, key) = (draft.end().offset, key.clone());
            // `find_chunk` tries this node's own file first, and then the other copies. It could use the states that other nodes
            // have reported to choose among those copies, but none are known here.
            let no_known_copies = ReportedStates::default();
            let Some(chunk) =
                self.find_chunk(&key, offset, state.end.offset - offset, &no_known_copies).await?
            else {
                // Truncate the stream here. If it kept its length, it would be stuck at the missing bytes for ever. After the
                // truncation, the stream's writer can send those bytes again.
                tracing::error!(%key, offset, "no intact copy is left of these bytes; the stream is truncated at this offset");
                break;
            };
            draft = self.run_disk_job(move |_| draft.append(&key, &chunk).map(|()| draft)).await?;
        }
        let key = key.clone();
        self.run_disk_job(move |node| node.disk.replace_with_draft(&key, draft)).await
    }

    /// Slowly reads all files, so that damage is found while other copies are still intact. A read that finds damage marks the
    /// stream for [`Self::compact_and_repair`].
    pub(crate) async fn scan_for_damage(self: &Arc<Self>) {
        self.sleep_rounds(60.0).await;
        let mut last_scanned = Key::default();
        loop {
            let next = self
                .disk
                .catalog()
                .entries_after(&last_scanned)
                .find(|(_, state)| state.local_length() > 0)
                .map(|(key, state)| (key.clone(), state));
            let Some((key, state)) = next else {
                last_scanned = Key::default();
                self.sleep_rounds(86_400.0).await; // One day, by default.
                continue;
            };
            // This node's file holds the bytes from `base` to `end`.
            let mut offset = state.base.offset;
            while offset < state.end.offset {
                self.sleep_rounds(0.1).await;
                let key = key.clone();
                match self.run_disk_job(move |node| node.disk.read(&key, offset, CHUNK_MAX as u64)).await {
                    Ok(chunk) if !chunk.bytes.is_empty() => offset = chunk.end_offset(),
                    _ => break,
                }
            }
            last_scanned = key;
        }
    }
}
