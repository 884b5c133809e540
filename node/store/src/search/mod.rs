//! Full-text search in sessions. A background loop adds the new lines of this node's journals (the append-only streams that hold
//! transcripts) to an index, and rebuilds the index whenever it fails. The beginning of a journal may be only in the archive, the
//! store's copy in object storage.

mod index;
mod words;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Buf;
use futures::FutureExt;
use tantivy::Searcher;
use tokio::time::Instant;

use self::index::Index;
use crate::disk::unless_missing;
use crate::node::{Node, lock};
use crate::streams::View;
use crate::wire::Entry;
use crate::{Error, Hit, JOURNAL, Key, Result};

/// A longer line is stored but not searched.
const LINE_MAX: u64 = 64 << 20;
const WORDS_MAX: usize = 100;

#[derive(Default)]
pub(crate) struct Search {
    /// Created with the first line. Locked before `known`, and only off the async threads.
    index: Mutex<Option<Index>>,
    known: Mutex<Indexed>,
}

#[derive(Default)]
struct Indexed {
    journals: HashMap<u64, Journal>,
    searcher: Option<Searcher>,
    /// For each [`Lane`], whether it has at some time indexed everything while this node had all acknowledged data.
    complete: [bool; 2],
    /// A search has failed on the index.
    broken: Option<Error>,
}

#[derive(Clone)]
struct Journal {
    key: Key,
    /// The end of the last indexed line.
    done: u64,
    /// How far the journal has been read. No line ends between `done` and here.
    seen: u64,
}

/// The two indexing tasks. Journals that begin in the archive have their own, so that an unavailable archive does not delay the
/// others.
#[derive(Clone, Copy, PartialEq)]
enum Lane {
    Local,
    Archived,
}

impl Search {
    pub(crate) fn close(&self) {
        let mut index = lock(&self.index);
        *lock(&self.known) = Indexed::default();
        index.take().into_iter().for_each(Index::close);
    }
}

fn id_of(key: &Key) -> u64 {
    digest(&SHA256, key.path().as_bytes()).as_ref().get_u64_le()
}

fn failure(error: tantivy::TantivyError) -> Error {
    Error::Io(format!("the search index has failed: {error}; it is being rebuilt, so try again later"))
}

impl Node {
    pub(crate) async fn search(self: &Arc<Self>, text: &str, limit: usize) -> Result<Vec<Hit>> {
        let wanted: Vec<_> = words::words(text).map(|(_, word)| word).take(WORDS_MAX + 1).collect();
        if wanted.len() > WORDS_MAX {
            return Err(Error::Invalid(format!("the search has too many words; use {WORDS_MAX} at most")));
        }
        if wanted.is_empty() || limit == 0 || self.is_unused() {
            return Ok(Vec::new());
        }
        let is_complete = || lock(&self.search.known).complete == [true; 2];
        let deadline = Instant::now() + self.pace.max_wait;
        while !is_complete() && Instant::now() < deadline {
            self.rest(0.05).await;
        }
        let complete = is_complete();
        match self.work(move |node| node.find_lines(&wanted, limit)).await {
            Ok(hits) if hits.is_empty() && !complete => Err(Error::Unavailable(
                "this node has not yet indexed all transcripts of the other nodes and the archive; try again"
                    .into(),
            )),
            Err(error @ Error::Io(_)) => Err(lock(&self.search.known).broken.insert(error).clone()),
            other => other,
        }
    }

    fn find_lines(&self, wanted: &[String], limit: usize) -> Result<Vec<Hit>> {
        let Some(searcher) = lock(&self.search.known).searcher.clone() else { return Ok(Vec::new()) };
        let scope_of = |stream| {
            let key = lock(&self.search.known).journals.get(&stream)?.key.clone();
            self.disk.state(&key).is_ok().then_some(key.scope)
        };
        index::find(&searcher, wanted, limit, scope_of).map_err(failure)
    }

    pub(crate) async fn index(self: &Arc<Self>) {
        let mut pause = 1.0;
        loop {
            let following = async {
                self.work(Self::load_index).await?;
                tokio::try_join!(self.lane(Lane::Local).boxed(), self.lane(Lane::Archived).boxed())
            };
            if let Err(error) = following.await {
                tracing::warn!(%error, "rebuilding the search index");
            }
            self.rest(pause).await;
            pause = f64::min(pause * 2.0, 60.0);
            let remove = |node: &Self| {
                node.search.close();
                Ok(unless_missing(std::fs::remove_dir_all(node.config.dir.join("index")))?)
            };
            self.work(remove).await.ok();
        }
    }

    fn load_index(&self) -> Result<()> {
        self.search.close();
        let dir = self.config.dir.join("index");
        if !dir.exists() {
            return Ok(());
        }
        let mut index = Index::open(&dir).map_err(failure)?;
        let mut ends = index.ends().map_err(failure)?;
        for Entry { key, state } in self.disk.changes(&mut 0) {
            if key.file == JOURNAL
                && !state.deleted
                && let Some(done) = ends.remove(&id_of(&key))
            {
                lock(&self.search.known).journals.insert(id_of(&key), Journal { key, done, seen: done });
            }
        }
        ends.into_keys().try_for_each(|stream| index.remove(stream)).map_err(failure)?;
        *lock(&self.search.index) = Some(index);
        self.commit_index(false)
    }

    /// Indexes the journals of one lane as they grow. Returns only when the index has failed.
    async fn lane(self: &Arc<Self>, lane: Lane) -> Result<()> {
        let (mut cursor, mut due, mut committed) = (0, BTreeMap::new(), Instant::now());
        loop {
            let (whole, now) = (self.disk.is_caught_up(), Instant::now());
            let (mut deletions, mut more) = (false, false);
            for Entry { key, state } in self.disk.changes(&mut cursor) {
                if state.deleted {
                    deletions |= key.is_scope() || key.file == JOURNAL;
                } else if key.file == JOURNAL && (state.base.offset > 0) == (lane == Lane::Archived) {
                    due.insert(key, now);
                }
            }
            let ready: Vec<_> = due.extract_if(.., |_, at| *at <= now).collect();
            let commits = lane == Lane::Local || !ready.is_empty();
            for (key, _) in ready {
                match self.index_some(&key).await? {
                    Ok(true) | Err(Error::Deleted) => {}
                    Ok(false) => more |= due.insert(key, now).is_none(),
                    Err(error) => {
                        tracing::debug!(%key, %error, "cannot be indexed now");
                        due.insert(key, Instant::now() + self.pace.round * 3);
                    }
                }
            }
            if deletions || (commits && (!more || committed.elapsed() > self.pace.round)) {
                self.work(move |node| node.commit_index(deletions)).await?;
                committed = Instant::now();
            }
            lock(&self.search.known).complete[lane as usize] |= whole && due.is_empty();
            if !more {
                self.rest(if whole { 1.0 } else { 0.25 }).await;
            }
        }
    }

    fn commit_index(&self, deletions: bool) -> Result<()> {
        let mut index = lock(&self.search.index);
        let mut known = lock(&self.search.known);
        known.broken.take().map_or(Ok(()), Err)?;
        let mut gone = Vec::new();
        if deletions {
            gone.extend(known.journals.extract_if(|_, journal| self.disk.state(&journal.key).is_err()));
        }
        drop(known);
        let Some(index) = index.as_mut() else { return Ok(()) };
        gone.iter().try_for_each(|(stream, _)| index.remove(*stream)).map_err(failure)?;
        index.commit().map_err(failure)?;
        let _old = lock(&self.search.known).searcher.replace(index.searcher());
        Ok(())
    }

    /// Indexes one chunk and returns whether it was the last. The outer error means that the index failed; the inner one, that
    /// the journal cannot be indexed now.
    async fn index_some(self: &Arc<Self>, key: &Key) -> Result<Result<bool>> {
        let Ok(state) = self.disk.state(key) else { return Ok(Ok(true)) };
        let fresh = || Journal { key: key.clone(), done: 0, seen: 0 };
        let old = lock(&self.search.known).journals.entry(id_of(key)).or_insert_with(fresh).clone();
        if old.seen >= state.end.offset {
            return Ok(Ok(true));
        }
        let (lines, new) = match self.next_lines(&old, state.end.offset).await {
            Ok(read) => read,
            Err(error) => return Ok(Err(error)),
        };
        let is_last = new.seen >= state.end.offset;
        match self.work(move |node| node.add_lines(old.seen, &lines, new)).await {
            Err(full @ Error::Full(_)) => Ok(Err(full)),
            added => added.map(|added| Ok(added && is_last)),
        }
    }

    /// The lines that end in the next chunk, and the journal's position after them.
    async fn next_lines(self: &Arc<Self>, old: &Journal, length: u64) -> Result<(Vec<u8>, Journal)> {
        let chunk = self.fetch(&old.key, old.seen, length - old.seen, &View::default()).await?;
        let mut new = Journal { seen: chunk.end_offset(), ..old.clone() };
        let Some(last) = chunk.bytes.iter().rposition(|byte| *byte == b'\n') else {
            return Ok((Vec::new(), new));
        };
        new.done = old.seen + last as u64 + 1;
        let ended = &chunk.bytes[..=last];
        if old.seen - old.done > LINE_MAX {
            return Ok((ended.iter().copied().skip_while(|byte| *byte != b'\n').collect(), new));
        }
        let mut lines = Vec::from(self.fetch_all(&old.key, old.done, old.seen).await?.bytes);
        lines.extend_from_slice(ended);
        Ok((lines, new))
    }

    /// Adds the lines to the index. Returns false if the other lane has already added them, or the journal was deleted.
    fn add_lines(&self, seen_before: u64, lines: &[u8], new: Journal) -> Result<bool> {
        self.disk.check_free(lines.len() as u64, 100)?;
        let (stream, mut slot) = (id_of(&new.key), lock(&self.search.index));
        let seen = lock(&self.search.known).journals.get(&stream).map(|journal| journal.seen);
        if seen != Some(seen_before) || self.disk.state(&new.key).is_err() {
            return Ok(false);
        }
        let mut end = new.done - lines.len() as u64;
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            end += line.len() as u64;
            let text = (self.config.text_of)(&line[..line.len() - 1]);
            if text.is_some() && slot.is_none() {
                *slot = Some(Index::open(&self.config.dir.join("index")).map_err(failure)?);
            }
            // The last line is added even without text: otherwise it would be read again at every start.
            if let (Some(index), true) = (slot.as_mut(), text.is_some() || end == new.done) {
                index.add(stream, end, &text.unwrap_or_default()).map_err(failure)?;
            }
        }
        lock(&self.search.known).journals.insert(stream, new);
        Ok(true)
    }
}
