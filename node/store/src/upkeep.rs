//! The background loops over this node's files of the session store. Each file holds one stream (an append-only byte sequence) as
//! compressed pieces, one for each append. The loops remove the files of deleted streams, merge small pieces, and find and repair
//! damage.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use crate::disk::unless_deleted;
use crate::node::Node;
use crate::streams::View;
use crate::wire::{Entry, State};
use crate::{CHUNK_MAX, Key, Result};

/// How many pieces the file has beyond its allowance. Compaction copies the whole file, so a longer file is allowed more pieces.
fn surplus_pieces(state: State) -> u64 {
    state.pieces.saturating_sub(16 + (state.held() >> 15))
}

impl Node {
    pub(crate) async fn sweep(self: &Arc<Self>) {
        let (mut cursor, mut due) = (0, Vec::new());
        for round in 1_u64.. {
            due.extend(
                self.disk.changes(&mut cursor).filter(|entry| entry.state.held() == 0).map(|entry| entry.key),
            );
            if !due.is_empty() {
                let failed =
                    |node: &Self| Ok(due.into_iter().filter(|key| node.disk.sweep(key).is_err()).collect());
                due = self.work(failed).await.unwrap_or_default();
            }
            if round % 60 == 0 {
                if let Some(key) = due.first() {
                    tracing::warn!(%key, "the store cannot remove files; check its directory's permissions");
                }
                if let Err(error) = self.work(|node| node.disk.trim()).await {
                    tracing::warn!(%error, "the store cannot shorten its ledger");
                }
            }
            self.rest(1.0).await;
        }
    }

    pub(crate) async fn compact_and_repair(self: &Arc<Self>) {
        let (mut cursor, mut compactions, mut retries) = (0, BTreeMap::new(), BTreeMap::new());
        self.work(|node| Ok(node.disk.remove_draft()?)).await.ok();
        loop {
            let now = Instant::now();
            for Entry { key, state } in self.disk.changes(&mut cursor) {
                match surplus_pieces(state) {
                    0 => compactions.remove(&key),
                    // With a small surplus, wait until the stream has had no append for 20 rounds.
                    1..1000 => compactions.insert(key, now + self.pace.round * 20),
                    _ => compactions.insert(key, now),
                };
            }
            let mut due = self.disk.catalog().damaged.clone();
            retries.retain(|_, at| *at > now);
            due.extend(compactions.extract_if(.., |_, at| *at <= now).take(32).map(|(key, _)| key));
            due.retain(|key| !retries.contains_key(key));
            for key in due {
                let began = Instant::now();
                if let Err(error) = unless_deleted(self.rewrite(&key).await) {
                    tracing::debug!(%key, %error, "cannot be compacted or repaired now");
                    let pause = (began.elapsed() * 10).min(self.pace.round * 60);
                    retries.insert(key, Instant::now() + pause);
                }
                self.work(|node| Ok(node.disk.remove_draft()?)).await.ok();
            }
            self.rest(1.0).await;
        }
    }

    /// Rewrites the file in large pieces, from its own intact bytes or else from other copies.
    async fn rewrite(self: &Arc<Self>, key: &Key) -> Result<()> {
        let state = self.disk.state(key)?;
        if self.cluster.voters().is_empty() {
            return Ok(());
        }
        let mut draft = self.work(move |node| node.disk.draft(state)).await?;
        while draft.end().offset < state.end.offset {
            let (offset, key) = (draft.end().offset, key.clone());
            let Some(chunk) = self.find(&key, offset, state.end.offset - offset, &View::default()).await?
            else {
                // Truncate the stream. A length without its bytes would block the stream for ever; after truncation its writer
                // can send them again.
                tracing::error!(%key, offset, "no intact copy is left of these bytes; the stream ends here");
                break;
            };
            draft = self.work(move |_| draft.add(&key, &chunk).map(|()| draft)).await?;
        }
        let key = key.clone();
        self.work(move |node| node.disk.replace(&key, draft)).await
    }

    /// Reads everything slowly, so that damage is found while other copies are still intact.
    pub(crate) async fn scrub(self: &Arc<Self>) {
        self.rest(60.0).await;
        let mut last = Key::default();
        loop {
            let next = self
                .disk
                .catalog()
                .after(&last)
                .find(|(_, state)| state.held() > 0)
                .map(|(key, state)| (key.clone(), state));
            let Some((key, state)) = next else {
                last = Key::default();
                self.rest(86_400.0).await;
                continue;
            };
            let mut offset = state.base.offset;
            while offset < state.end.offset {
                self.rest(0.1).await;
                let key = key.clone();
                match self.work(move |node| node.disk.read(&key, offset, CHUNK_MAX as u64)).await {
                    Ok(chunk) if !chunk.bytes.is_empty() => offset = chunk.end_offset(),
                    _ => break,
                }
            }
            last = key;
        }
    }
}
