//! Reads the store for a backup, while sessions go on writing.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::FutureExt;

use super::record::{Data, End, MAGIC, Record};
use crate::node::Node;
use crate::streams::ReportedStates;
use crate::wire::{Chunk, Cursor, Entry, PAGE_ENTRIES_MAX, Point, Request, StreamState, Verb};
use crate::{Error, Key, Result, Store};

/// Each pass copies only what has changed during the last one, so they soon become too short to miss anything.
const PASSES_MAX: u32 = 10;

/// All that was acknowledged before it began, except the streams that the archive has in full.
pub struct Export {
    pub(super) node: Arc<Node>,
    pending: BTreeMap<Key, StreamState>,
    /// Up to where the backup has each stream.
    pub(super) copied: BTreeMap<Key, Point>,
    /// A stream was deleted before it was read. Its journal has then gone on, and names another one.
    needs_pass: bool,
    passes: u32,
    /// What the tail still has to begin with. `None` after its end.
    prefix: Option<&'static [u8]>,
    /// The streams of which neither a node nor the archive has all bytes.
    pub unreadable: Vec<Key>,
}

impl fmt::Debug for Export {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Export").field("pending", &self.pending.len()).finish_non_exhaustive()
    }
}

impl Export {
    pub async fn begin(store: &Store) -> Result<Self> {
        let node = store.node();
        let pending = list(&node).boxed().await?;
        Ok(Self {
            node,
            pending,
            copied: BTreeMap::new(),
            needs_pass: false,
            passes: 1,
            prefix: Some(MAGIC),
            unreadable: Vec::new(),
        })
    }

    /// The next bytes of a tail that holds the streams themselves.
    pub async fn next_bytes(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(prefix) = self.prefix else { return Ok(None) };
        let record = self.next_record().boxed().await?;
        self.prefix = record.is_some().then_some(&[]);
        let record = record.unwrap_or(Record::End(End { index: None }));
        Ok(Some([prefix, &self.node.machine.run_blocking(move || record.into_frame()).await?].concat()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the backup needs the stream, and that still begins as it did. One that was damaged on every node is cut and filled again.
    pub(super) async fn continues(&self, key: &Key, end: Point) -> Result<bool> {
        match self.pending.get(key).filter(|state| !state.deleted) {
            Some(state) if state.end.offset > end.offset => match self.read(key, end.offset, 1).await {
                Err(Error::Deleted) => Ok(false),
                read => Ok(read?.is_none_or(|chunk| chunk.start == end)),
            },
            state => Ok(state.is_some_and(|state| state.end == end)),
        }
    }

    async fn read(&self, key: &Key, offset: u64, max: u64) -> Result<Option<Chunk>> {
        let states = ReportedStates::default();
        self.node.with_retries(|| self.node.find_chunk(key, offset, max, &states)).boxed().await
    }

    pub(super) async fn next_record(&mut self) -> Result<Option<Record>> {
        loop {
            if self.pending.is_empty() && std::mem::take(&mut self.needs_pass) {
                if self.passes == PASSES_MAX {
                    return Err(Error::Unavailable(
                        "sessions change faster than they can be copied; try again".into(),
                    ));
                }
                self.passes += 1;
                self.unreadable.clear();
                self.pending = list(&self.node).boxed().await?;
            }
            let Some((key, state)) = self.pending.pop_first() else { return Ok(None) };
            if state.deleted {
                return Ok(Some(Record::Tombstone(key)));
            }
            let from = self.copied.get(&key).copied().unwrap_or_default();
            if from.offset >= state.end.offset {
                tokio::task::consume_budget().await;
                continue;
            }
            match self.read(&key, from.offset, state.end.offset - from.offset).await {
                Ok(Some(chunk)) if chunk.start == from => {
                    self.copied.insert(key.clone(), chunk.end());
                    self.pending.insert(key.clone(), state);
                    return Ok(Some(Record::Data(Data { key, chunk })));
                }
                Ok(Some(_)) => {
                    return Err(Error::Unavailable(format!(
                        "{key} was repaired while it was copied; try again"
                    )));
                }
                Ok(None) => self.unreadable.push(key),
                Err(Error::Deleted) => self.needs_pass = true,
                Err(error) => return Err(error),
            }
        }
    }
}

/// Asks a majority, since this node may lag, or have no room for what the others have.
async fn list(node: &Arc<Node>) -> Result<BTreeMap<Key, StreamState>> {
    let mut merged = BTreeMap::<Key, StreamState>::new();
    if node.is_unused() {
        return Ok(merged);
    }
    let catalogs = node.with_retries(|| node.run_until_majority(|peer| catalog_of(node, peer))).await?;
    for (key, state) in catalogs.into_values().flatten() {
        let known = merged.entry(key).or_insert(state);
        let archived = known.archived.min(state.archived);
        *known = StreamState {
            archived,
            ..std::cmp::max_by_key(*known, state, |state| (state.deleted, state.end.offset))
        };
    }
    let mut deleted_scope = None;
    merged.retain(|key, state| {
        // The tombstone of a scope sorts before its streams.
        if key.is_scope() {
            deleted_scope = Some(key.scope.clone());
            return true;
        }
        let archived = if node.archive.is_some() { state.archived } else { 0 };
        deleted_scope.as_ref() != Some(&key.scope) && (state.deleted || archived < state.end.offset)
    });
    Ok(merged)
}

async fn catalog_of(node: &Arc<Node>, peer: u64) -> Result<BTreeMap<Key, StreamState>> {
    let mut catalog = BTreeMap::new();
    let mut cursor = Cursor::default();
    loop {
        let reply = node
            .ask_caught_up(peer, Request { cursor, ..Request::new(Verb::Changes, &Key::default()) })
            .await?;
        let is_last = reply.entries.len() < PAGE_ENTRIES_MAX;
        cursor = reply.cursor;
        catalog.extend(reply.entries.into_iter().map(|Entry { key, state }| (key, state)));
        if is_last {
            return Ok(catalog);
        }
    }
}
