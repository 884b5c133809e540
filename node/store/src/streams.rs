//! Appends to, reads, lists and deletes the session store's streams (append-only byte sequences). The node that was called
//! coordinates each operation with a majority of the voters. Bytes that the nodes have evicted are read from the archive, the
//! store's copy in object storage.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::disk::conflict;
use crate::node::Node;
use crate::wire::{Chunk, Entry, PAGE, Point, Request, State, Verb};
use crate::{CHUNK_MAX, Error, Key, Result, Stream};

/// The states of a stream that some nodes have just reported.
#[derive(Default)]
pub(crate) struct View(BTreeMap<u64, State>);

impl View {
    pub(crate) fn longest(&self) -> State {
        self.0.values().max_by_key(|state| (state.end.offset, state.held())).copied().unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
enum Source {
    Node(u64),
    Archive,
}

impl Node {
    /// Asks a majority for their states of the stream.
    pub(crate) async fn query_states(self: &Arc<Self>, key: &Key) -> Result<View> {
        self.disk.state(key)?;
        let replies =
            self.majority(|peer| self.ask_caught_up(peer, Request::new(Verb::GetState, key))).await?;
        Ok(View(replies.into_iter().map(|(peer, reply)| (peer, reply.state)).collect()))
    }

    /// Appends, and returns the length that a majority then has. It first compares with the stored bytes: otherwise a lagging
    /// node would accept bytes that contradict acknowledged ones.
    pub(crate) async fn append(
        self: &Arc<Self>,
        key: &Key,
        mut offset: u64,
        mut bytes: Bytes,
    ) -> Result<u64> {
        let view = self.query_states(key).await?;
        let State { base, end, .. } = view.longest();
        if offset > end.offset {
            bytes.clear();
        }
        while offset < end.offset && !bytes.is_empty() {
            let known = self.fetch(key, offset, (end.offset - offset).min(bytes.len() as u64), &view).await?;
            if bytes.split_to(known.bytes.len()) != known.bytes {
                return Err(conflict(key));
            }
            offset = known.end_offset();
        }
        let chunk = Chunk { start: end, bytes };
        if chunk.end_offset() > 0 {
            self.majority(|peer| self.push(peer, key, base, &chunk, &view)).await?;
        }
        Ok(chunk.end_offset())
    }

    /// Sends `peer` the chunk, and any earlier bytes that it lacks.
    async fn push(
        self: &Arc<Self>,
        peer: u64,
        key: &Key,
        base: Point,
        chunk: &Chunk,
        view: &View,
    ) -> Result<()> {
        let mut next = chunk.clone();
        loop {
            let is_last = next.start == chunk.start;
            let has = self.ask_caught_up(peer, Request::write(key, base, next)).await?.state.end.offset;
            if is_last && has >= chunk.end_offset() {
                return Ok(());
            }
            next = match chunk.start.offset.saturating_sub(has) {
                0 => chunk.clone(),
                lacking => self.fetch(key, has, lacking, view).await?,
            };
        }
    }

    pub(crate) async fn read(self: &Arc<Self>, key: &Key, offset: u64, max: u64) -> Result<Bytes> {
        let view = self.query_states(key).await?;
        match view.longest().end.offset.saturating_sub(offset) {
            0 => Ok(Bytes::new()),
            left => Ok(self.fetch(key, offset, left.min(max), &view).await?.bytes),
        }
    }

    /// Reads between one and `max` bytes from any node or from the archive.
    pub(crate) async fn fetch(
        self: &Arc<Self>,
        key: &Key,
        offset: u64,
        max: u64,
        view: &View,
    ) -> Result<Chunk> {
        self.find(key, offset, max, view).await?.ok_or_else(|| {
            Error::Unavailable(format!(
                "neither a node nor the archive has intact bytes of {key} from {offset} on; check \
                 sessions.archive and the nodes' logs"
            ))
        })
    }

    /// Like `fetch`, but returns `None` if every voter and the archive have answered that they lack the bytes.
    pub(crate) async fn find(
        self: &Arc<Self>,
        key: &Key,
        offset: u64,
        max: u64,
        view: &View,
    ) -> Result<Option<Chunk>> {
        let mut sources = self.sources(key, offset, view)?.into_iter();
        let (mut running, mut outcome) = (FuturesUnordered::new(), Ok(None));
        loop {
            // The next source is asked when one has failed or is slow.
            if let Some(source) = sources.next() {
                running.push(self.take(source, key, offset, max.min(CHUNK_MAX as u64)));
            }
            match timeout(self.pace.round / 4, running.next()).await {
                Ok(None) => return outcome,
                Ok(Some(Ok(chunk))) if !chunk.bytes.is_empty() && chunk.start.offset == offset => {
                    return Ok(Some(chunk.part(offset, max)));
                }
                Ok(Some(Err(Error::Deleted))) => return Err(Error::Deleted),
                Ok(Some(Err(error))) => outcome = outcome.and(Err(error)),
                Ok(Some(Ok(_))) | Err(_) => {}
            }
        }
    }

    /// The places to read from, the most promising first.
    fn sources(&self, key: &Key, offset: u64, view: &View) -> Result<Vec<Source>> {
        let holds = |peer: &u64| view.0.get(peer).is_some_and(|state| state.holds(offset));
        let (holders, others): (Vec<_>, Vec<_>) = self.peers().into_iter().partition(holds);
        let me = self.disk.state(key)?.holds(offset).then(|| self.cluster.me());
        let likely = me.into_iter().chain(holders).map(Source::Node);
        Ok(likely.chain([Source::Archive]).chain(others.into_iter().map(Source::Node)).collect())
    }

    async fn take(self: &Arc<Self>, source: Source, key: &Key, offset: u64, max: u64) -> Result<Chunk> {
        match (source, &self.archive) {
            (Source::Node(peer), _) => Ok(self.ask(peer, Request::read(key, offset, max)).await?.chunk),
            (Source::Archive, Some(archive)) => Ok(archive.read(key, offset).await?.part(offset, max)),
            (Source::Archive, None) => Ok(Chunk::default()),
        }
    }

    /// All bytes from `from` up to `to`.
    pub(crate) async fn fetch_all(self: &Arc<Self>, key: &Key, from: u64, to: u64) -> Result<Chunk> {
        let (mut start, mut bytes, mut offset) = (None, Vec::new(), from);
        while offset < to {
            let chunk = self.fetch(key, offset, to - offset, &View::default()).await?;
            start.get_or_insert(chunk.start);
            bytes.extend_from_slice(&chunk.bytes);
            offset = chunk.end_offset();
        }
        Ok(Chunk { start: start.unwrap_or_default(), bytes: bytes.into() })
    }

    /// Merges the listings of a majority. Each stream gets its longest length, and is left out if any of the nodes has deleted
    /// it.
    pub(crate) async fn gather(self: &Arc<Self>, verb: Verb, first: &Key) -> Result<Vec<Stream>> {
        self.disk.state(first)?;
        if self.is_unused() {
            return Ok(Vec::new());
        }
        let lists = self.majority(|peer| self.pages(peer, verb, first)).await?;
        let mut merged = BTreeMap::new();
        for Entry { key, state } in lists.into_values().flatten() {
            let known = merged.entry(key).or_insert((false, 0));
            *known = (state.deleted, state.end.offset).max(*known);
        }
        let live = merged.into_iter().filter(|(_, (deleted, length))| !deleted && *length > 0);
        Ok(live.map(|(key, (_, length))| Stream { key, length }).collect())
    }

    async fn pages(self: &Arc<Self>, peer: u64, verb: Verb, first: &Key) -> Result<Vec<Entry>> {
        let mut entries = Vec::<Entry>::new();
        loop {
            let request = Request::new(verb, entries.last().map_or(first, |entry| &entry.key));
            let page = self.ask_caught_up(peer, request).await?.entries;
            let is_last = page.len() < PAGE;
            entries.extend(page);
            if is_last {
                return Ok(entries);
            }
        }
    }

    pub(crate) async fn delete(self: &Arc<Self>, key: &Key) -> Result<()> {
        let request = Request::new(Verb::Delete, key);
        if self.is_unused() {
            return self.answer(request).await.map(drop);
        }
        self.majority(|peer| self.ask_caught_up(peer, request.clone())).await?;
        // This node may not have been in the majority. If it cannot write now, its repair loop fetches the deletion later.
        self.ask(self.cluster.me(), request).await.ok();
        Ok(())
    }
}
