//! Appends to, reads, lists and deletes streams. Whichever node receives an operation carries it out with a majority of the Raft
//! voters. Bytes that the nodes have evicted from their disks are read from the archive.
//!
//! A node that is new or has lost its files must first *catch up*, that is, fetch the other nodes' data. Until then it does not
//! count towards a majority: `ask_caught_up` sends a request to a node, and fails if that node has not caught up.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::disk::conflict_error;
use crate::node::Node;
use crate::wire::{Chunk, Entry, PAGE_ENTRIES_MAX, Point, Request, StreamState, Verb};
use crate::{CHUNK_MAX, Error, Key, Result, StreamInfo};

/// The state of each node's copy of one stream, by node id. Only nodes that have replied are included.
#[derive(Default)]
pub(crate) struct ReportedStates(BTreeMap<u64, StreamState>);

impl ReportedStates {
    /// The state of the longest copy. Among equally long copies, this prefers the copy with the most bytes on its node's disk.
    pub(crate) fn longest(&self) -> StreamState {
        self.0
            .values()
            .max_by_key(|state| (state.end.offset, state.local_length()))
            .copied()
            .unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
enum Source {
    Node(u64),
    Archive,
}

impl Node {
    /// Asks a majority of the voters for the state of their copies of the stream.
    pub(crate) async fn query_states(self: &Arc<Self>, key: &Key) -> Result<ReportedStates> {
        // Fails early if this node already knows that the stream is deleted.
        self.disk.state(key)?;
        let replies = self
            .run_until_majority(|peer| self.ask_caught_up(peer, Request::new(Verb::GetState, key)))
            .await?;
        Ok(ReportedStates(replies.into_iter().map(|(peer, reply)| (peer, reply.state)).collect()))
    }

    /// Appends `bytes` at `offset`, and returns the stream length that a majority then has. Nothing is appended if `offset` is
    /// beyond the end of the stream.
    ///
    /// Any part of `bytes` that overlaps the existing stream is first compared with the stored bytes. Without that check, a node
    /// with a shorter copy would accept bytes that differ from those already acknowledged to a writer.
    pub(crate) async fn append(
        self: &Arc<Self>,
        key: &Key,
        mut offset: u64,
        mut bytes: Bytes,
    ) -> Result<u64> {
        let states = self.query_states(key).await?;
        let StreamState { base, end, .. } = states.longest();
        if offset > end.offset {
            bytes.clear();
        }
        while offset < end.offset && !bytes.is_empty() {
            let stored =
                self.fetch(key, offset, (end.offset - offset).min(bytes.len() as u64), &states).await?;
            if bytes.split_to(stored.bytes.len()) != stored.bytes {
                return Err(conflict_error(key));
            }
            offset = stored.end_offset();
        }
        let chunk = Chunk { start: end, bytes };
        // Even a chunk without bytes is replicated, because so far the longest copy might be on only one node.
        if chunk.end_offset() > 0 {
            self.run_until_majority(|peer| self.replicate_to(peer, key, base, &chunk, &states)).await?;
        }
        Ok(chunk.end_offset())
    }

    /// Sends `peer` the chunk, and any earlier bytes that the peer lacks. The peer does not need the bytes before the position
    /// `base`, because they are in the archive.
    async fn replicate_to(
        self: &Arc<Self>,
        peer: u64,
        key: &Key,
        base: Point,
        chunk: &Chunk,
        states: &ReportedStates,
    ) -> Result<()> {
        let mut to_send = chunk.clone();
        loop {
            let is_final_chunk = to_send.start == chunk.start;
            let peer_length =
                self.ask_caught_up(peer, Request::write(key, base, to_send)).await?.state.end.offset;
            if is_final_chunk && peer_length >= chunk.end_offset() {
                return Ok(());
            }
            to_send = match chunk.start.offset.saturating_sub(peer_length) {
                0 => chunk.clone(),
                gap => self.fetch(key, peer_length, gap, states).await?,
            };
        }
    }

    /// Reads at most `max` bytes from `offset`. The result is empty at or beyond the end of the stream.
    pub(crate) async fn read(self: &Arc<Self>, key: &Key, offset: u64, max: u64) -> Result<Bytes> {
        let states = self.query_states(key).await?;
        match states.longest().end.offset.saturating_sub(offset) {
            0 => Ok(Bytes::new()),
            remaining => Ok(self.fetch(key, offset, remaining.min(max), &states).await?.bytes),
        }
    }

    /// Reads at least one byte and at most `max` bytes, from any node or from the archive. `states` only decides which nodes are
    /// asked first, and can be empty.
    pub(crate) async fn fetch(
        self: &Arc<Self>,
        key: &Key,
        offset: u64,
        max: u64,
        states: &ReportedStates,
    ) -> Result<Chunk> {
        self.find_chunk(key, offset, max, states).await?.ok_or_else(|| {
            Error::Unavailable(format!(
                "neither a node nor the archive has intact bytes of {key} from {offset} on; check \
                 the setting sessions.archive and the nodes' logs"
            ))
        })
    }

    /// Like `fetch`, but returns `None` if every voter and the archive have answered that they lack the bytes.
    pub(crate) async fn find_chunk(
        self: &Arc<Self>,
        key: &Key,
        offset: u64,
        max: u64,
        states: &ReportedStates,
    ) -> Result<Option<Chunk>> {
        let mut sources = self.ordered_sources(key, offset, states)?.into_iter();
        let (mut pending_reads, mut result_if_not_found) = (FuturesUnordered::new(), Ok(None));
        loop {
            // Each iteration asks one more source. An iteration ends when a read finishes without the bytes, or after a short
            // timeout (a quarter of the interval of the store's background tasks). Earlier reads keep running.
            if let Some(source) = sources.next() {
                pending_reads.push(self.read_from_source(source, key, offset, max.min(CHUNK_MAX as u64)));
            }
            match self.machine.timeout(self.pace.round_interval / 4, pending_reads.next()).await {
                Some(None) => return result_if_not_found,
                Some(Some(Ok(chunk))) if !chunk.bytes.is_empty() && chunk.start.offset == offset => {
                    return Ok(Some(chunk.part(offset, max)));
                }
                Some(Some(Err(Error::Deleted))) => return Err(Error::Deleted),
                Some(Some(Err(error))) => result_if_not_found = result_if_not_found.and(Err(error)),
                Some(Some(Ok(_))) | None => {}
            }
        }
    }

    /// The places to read from, the most promising first.
    fn ordered_sources(&self, key: &Key, offset: u64, states: &ReportedStates) -> Result<Vec<Source>> {
        let has_offset = |peer: &u64| states.0.get(peer).is_some_and(|state| state.has_byte_at(offset));
        let (holders, others): (Vec<_>, Vec<_>) = self.peers().into_iter().partition(has_offset);
        let this_node = self.disk.state(key)?.has_byte_at(offset).then(|| self.cluster.own_node_id());
        let likely_sources = this_node.into_iter().chain(holders).map(Source::Node);
        Ok(likely_sources.chain([Source::Archive]).chain(others.into_iter().map(Source::Node)).collect())
    }

    async fn read_from_source(
        self: &Arc<Self>,
        source: Source,
        key: &Key,
        offset: u64,
        max: u64,
    ) -> Result<Chunk> {
        match (source, &self.archive) {
            (Source::Node(peer), _) => Ok(self.ask(peer, Request::read(key, offset, max)).await?.chunk),
            (Source::Archive, Some(archive)) => Ok(archive.read(key, offset).await?.part(offset, max)),
            (Source::Archive, None) => Ok(Chunk::default()),
        }
    }

    /// Reads all bytes in the range `from..to`.
    pub(crate) async fn fetch_all(self: &Arc<Self>, key: &Key, from: u64, to: u64) -> Result<Chunk> {
        let (mut start, mut bytes, mut offset) = (None, Vec::new(), from);
        while offset < to {
            let chunk = self.fetch(key, offset, to - offset, &ReportedStates::default()).await?;
            start.get_or_insert(chunk.start);
            bytes.extend_from_slice(&chunk.bytes);
            offset = chunk.end_offset();
        }
        Ok(Chunk { start: start.unwrap_or_default(), bytes: bytes.into() })
    }

    /// Requests a listing from a majority of the voters, and merges the replies. `verb` selects the kind of listing, which starts
    /// after the key `after`. Each stream gets the greatest length that was reported. A stream is left out if it is empty or if
    /// any of those nodes has deleted it.
    pub(crate) async fn list_from_majority(
        self: &Arc<Self>,
        verb: Verb,
        after: &Key,
    ) -> Result<Vec<StreamInfo>> {
        // Fails early if this node already knows that the stream `after`, or its whole group of streams, is deleted.
        self.disk.state(after)?;
        // The store is unused if nothing was ever stored in it.
        if self.is_unused() {
            return Ok(Vec::new());
        }
        let lists = self.run_until_majority(|peer| self.list_all_pages(peer, verb, after)).await?;
        let mut merged = BTreeMap::new();
        for Entry { key, state } in lists.into_values().flatten() {
            // Tuples compare by their first field first, so a deletion wins over any length.
            let deleted_and_length = merged.entry(key).or_insert((false, 0));
            *deleted_and_length = (state.deleted, state.end.offset).max(*deleted_and_length);
        }
        let live = merged.into_iter().filter(|(_, (deleted, length))| !deleted && *length > 0);
        Ok(live.map(|(key, (_, length))| StreamInfo { key, length }).collect())
    }

    async fn list_all_pages(self: &Arc<Self>, peer: u64, verb: Verb, after: &Key) -> Result<Vec<Entry>> {
        let mut entries = Vec::<Entry>::new();
        loop {
            let request = Request::new(verb, entries.last().map_or(after, |entry| &entry.key));
            let page = self.ask_caught_up(peer, request).await?.entries;
            let is_last = page.len() < PAGE_ENTRIES_MAX;
            entries.extend(page);
            if is_last {
                return Ok(entries);
            }
        }
    }

    pub(crate) async fn delete(self: &Arc<Self>, key: &Key) -> Result<()> {
        let request = Request::new(Verb::Delete, key);
        // While nothing was ever stored, no other node has anything to delete, so only this node handles the request.
        if self.is_unused() {
            return self.handle_request(request).await.map(drop);
        }
        self.run_until_majority(|peer| self.ask_caught_up(peer, request.clone())).await?;
        // This node might not have been in the majority. An error is ignored: if this node cannot record the deletion now, its
        // background repair task learns of the deletion from the other nodes later.
        self.ask(self.cluster.own_node_id(), request).await.ok();
        Ok(())
    }
}
