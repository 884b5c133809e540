//! Full-text search in the transcripts of coding-agent sessions.
//!
//! The transcripts are kept in journals. A background loop adds each new line to this node's search index. If an operation on the
//! index fails, the loop deletes the index and builds it again.
//!
//! A node's copy of a journal sometimes lacks the beginning. That part is then read from the archive.

mod directory;
mod index;
mod similar;
mod words;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use backon::BackoffBuilder;
use bytes::Buf;
use futures::FutureExt;
use parking_lot::Mutex;
use tantivy::Searcher;

use self::index::Index;
use crate::disk::ignore_not_found;
use crate::node::Node;
use crate::streams::ReportedStates;
use crate::wire::Entry;
use crate::{Error, JOURNAL, Key, Result, SearchHit};

/// Lines with more bytes than this are not indexed.
const LINE_BYTES_MAX: u64 = 64 << 20;
/// The most words in one search.
const WORDS_MAX: usize = 100;

#[derive(Default)]
pub(crate) struct Search {
    /// `None` until there is a line to index. Lock this only on a thread for blocking work. If both locks are needed, take this
    /// one before `progress`.
    index: Mutex<Option<Index>>,
    progress: Mutex<IndexProgress>,
}

#[derive(Default)]
struct IndexProgress {
    /// The position in each journal, by [`journal_id`].
    journals: HashMap<u64, JournalPosition>,
    searcher: Option<Searcher>,
    /// For each [`Lane`], whether it has ever finished indexing its journals while this node was caught up. A node is caught up
    /// when it has all data whose writing the cluster has acknowledged.
    has_completed: [bool; 2],
    /// The index error that a search ran into. The background loop picks it up and rebuilds the index.
    search_error: Option<Error>,
}

/// How far one journal has been read and indexed. The positions are byte offsets.
#[derive(Clone)]
struct JournalPosition {
    key: Key,
    /// The end of the last indexed line.
    indexed_upto: u64,
    /// The end of what has been read. The bytes after `indexed_upto` are the beginning of an unfinished line.
    read_upto: u64,
    /// The searcher has at least the lines up to here.
    searchable_upto: u64,
}

/// One of the two indexing tasks. Journals whose beginning is only in the archive have a separate task, so that an unavailable
/// archive does not delay the other journals.
#[derive(Clone, Copy, PartialEq)]
enum Lane {
    Local,
    Archived,
}

impl Search {
    pub(crate) fn close(&self) {
        let mut index = self.index.lock();
        *self.progress.lock() = IndexProgress::default();
        index.take().into_iter().for_each(Index::close);
    }
}

/// Returns the number that identifies a journal in the index.
fn journal_id(key: &Key) -> u64 {
    digest(&SHA256, key.path().as_bytes()).as_ref().get_u64_le()
}

fn index_error(error: tantivy::TantivyError) -> Error {
    Error::Io(format!("the search index has failed: {error}; it is being rebuilt, so try again later"))
}

impl Node {
    pub(crate) async fn search(self: &Arc<Self>, text: &str, limit: usize) -> Result<Vec<SearchHit>> {
        let search_words: Vec<_> = words::words(text).map(|(_, word)| word).take(WORDS_MAX + 1).collect();
        if search_words.len() > WORDS_MAX {
            return Err(Error::Invalid(format!("the search has too many words; use {WORDS_MAX} at most")));
        }
        // `is_unused` means that the cluster has never stored any stream.
        if search_words.is_empty() || limit == 0 || self.is_unused() {
            return Ok(Vec::new());
        }
        let was_complete = self.await_index().await;
        match self.read_index(move |node| node.find_lines(&search_words, limit)).await {
            Ok(hits) if hits.is_empty() && !was_complete => Err(Error::Unavailable(
                "this node has not yet indexed all transcripts of the other nodes and the archive; try again"
                    .into(),
            )),
            other => other,
        }
    }

    /// Waits a while until the index has once been complete, and returns whether it has.
    pub(crate) async fn await_index(&self) -> bool {
        let is_complete = || self.search.progress.lock().has_completed == [true; 2];
        let deadline = self.machine.now() + self.pace.max_wait;
        while !is_complete() && self.machine.now() < deadline {
            // A round is the base interval of the store's background loops.
            self.sleep_rounds(0.05).await;
        }
        is_complete()
    }

    /// Runs `job` on a thread for blocking work. If the index fails, the background loop will rebuild it.
    async fn read_index<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match self.run_disk_job(job).await {
            Err(error @ Error::Io(_)) => Err(self.search.progress.lock().search_error.insert(error).clone()),
            other => other,
        }
    }

    fn find_lines(&self, search_words: &[String], limit: usize) -> Result<Vec<SearchHit>> {
        let Some(searcher) = self.search.progress.lock().searcher.clone() else { return Ok(Vec::new()) };
        // The `scope` in a journal's key names its session. A deleted journal yields `None`, which hides its lines.
        let scope_of = |id| {
            let key = self.search.progress.lock().journals.get(&id)?.key.clone();
            self.disk.state(&key).is_ok().then_some(key.scope)
        };
        index::find(&searcher, search_words, limit, scope_of).map_err(index_error)
    }

    /// Runs the background loop that keeps the index up to date.
    pub(crate) async fn maintain_search_index(self: &Arc<Self>) {
        let mut pauses = self.backoff(1.0, 60.0).build();
        loop {
            let indexing = async {
                self.run_disk_job(Self::load_index).await?;
                tokio::try_join!(self.run_lane(Lane::Local).boxed(), self.run_lane(Lane::Archived).boxed())
            };
            if let Err(error) = indexing.await {
                tracing::warn!(%error, "rebuilding the search index");
            }
            self.back_off(&mut pauses).await;
            let delete_index = |node: &Self| {
                node.search.close();
                Ok(ignore_not_found(std::fs::remove_dir_all(node.config.dir.join("index")))?)
            };
            self.run_disk_job(delete_index).await.ok();
        }
    }

    /// Opens the index on disk, if there is one, and restores the position in each journal.
    fn load_index(&self) -> Result<()> {
        self.search.close();
        let dir = self.config.dir.join("index");
        if !dir.exists() {
            return Ok(());
        }
        let mut index = Index::open(&dir).map_err(index_error)?;
        let mut indexed_offsets = index.indexed_offsets().map_err(index_error)?;
        // `changes` lists the streams that have changed since a cursor, and advances the cursor. From 0, it lists every stream.
        for Entry { key, state } in self.disk.changes(&mut 0) {
            if key.file == JOURNAL
                && !state.deleted
                && let Some(indexed_upto) = indexed_offsets.remove(&journal_id(&key))
            {
                self.search.progress.lock().journals.insert(
                    journal_id(&key),
                    JournalPosition { key, indexed_upto, read_upto: indexed_upto, searchable_upto: 0 },
                );
            }
        }
        // The remaining journals no longer exist.
        indexed_offsets.into_keys().try_for_each(|id| index.remove(id)).map_err(index_error)?;
        *self.search.index.lock() = Some(index);
        let has_deletions = false;
        self.commit_index(has_deletions)
    }

    /// Indexes the journals of one lane as they grow. Returns only when the index has failed.
    async fn run_lane(self: &Arc<Self>, lane: Lane) -> Result<()> {
        // `due_times` holds each journal that has unread data, with the time at which to read it.
        let (mut cursor, mut due_times, mut last_commit) = (0, BTreeMap::new(), self.machine.now());
        loop {
            let (is_caught_up, now) = (self.disk.is_caught_up(), self.machine.now());
            let (mut has_deletions, mut has_more) = (false, false);
            for Entry { key, state } in self.disk.changes(&mut cursor) {
                // `base` is where this node's copy of the stream begins.
                let begins_in_archive = state.base.offset > 0;
                if state.deleted {
                    // A scope key stands for all streams of one session.
                    has_deletions |= key.is_scope() || key.file == JOURNAL;
                } else if key.file == JOURNAL && begins_in_archive == (lane == Lane::Archived) {
                    due_times.insert(key, now);
                }
            }
            let due_now: Vec<_> = due_times.extract_if(.., |_, at| *at <= now).collect();
            // The local lane commits even when it is idle. A commit also picks up `search_error`.
            let wants_commit = lane == Lane::Local || !due_now.is_empty();
            for (key, _) in due_now {
                match self.index_next_chunk(&key).await? {
                    Ok(true) | Err(Error::Deleted) => {}
                    Ok(false) => has_more |= due_times.insert(key, now).is_none(),
                    Err(error) => {
                        tracing::debug!(%key, %error, "cannot index this journal now; will try again");
                        due_times.insert(key, self.machine.now() + self.pace.round_interval * 3);
                    }
                }
            }
            if has_deletions
                || (wants_commit
                    && (!has_more || self.machine.elapsed(last_commit) > self.pace.round_interval))
            {
                self.run_disk_job(move |node| node.commit_index(has_deletions)).await?;
                last_commit = self.machine.now();
            }
            self.search.progress.lock().has_completed[lane as usize] |= is_caught_up && due_times.is_empty();
            if !has_more {
                self.sleep_rounds(if is_caught_up { 1.0 } else { 0.25 }).await;
            }
        }
    }

    /// Makes the added lines searchable. If `has_deletions` is true, it first removes the deleted journals from the index.
    fn commit_index(&self, has_deletions: bool) -> Result<()> {
        let mut index = self.search.index.lock();
        let mut progress = self.search.progress.lock();
        progress.search_error.take().map_or(Ok(()), Err)?;
        let mut deleted_journals = Vec::new();
        if has_deletions {
            deleted_journals
                .extend(progress.journals.extract_if(|_, journal| self.disk.state(&journal.key).is_err()));
        }
        drop(progress);
        let Some(index) = index.as_mut() else { return Ok(()) };
        deleted_journals.iter().try_for_each(|(id, _)| index.remove(*id)).map_err(index_error)?;
        let has_changed = index.needs_commit();
        index.commit().map_err(index_error)?;
        // The binding makes the old searcher drop after the lock is released.
        let old_searcher = self.search.progress.lock().searcher.replace(index.searcher());
        // An idle node must not walk all journals in each round.
        if has_changed || old_searcher.is_none() {
            for journal in self.search.progress.lock().journals.values_mut() {
                journal.searchable_upto = journal.indexed_upto;
            }
        }
        Ok(())
    }

    /// Indexes the next chunk of a journal, and returns whether the journal is now read to its end. The outer error means that
    /// the index has failed. The inner error means that this journal cannot be indexed at the moment.
    async fn index_next_chunk(self: &Arc<Self>, key: &Key) -> Result<Result<bool>> {
        let Ok(state) = self.disk.state(key) else { return Ok(Ok(true)) };
        let at_start =
            || JournalPosition { key: key.clone(), indexed_upto: 0, read_upto: 0, searchable_upto: 0 };
        let position =
            self.search.progress.lock().journals.entry(journal_id(key)).or_insert_with(at_start).clone();
        if position.read_upto >= state.end.offset {
            return Ok(Ok(true));
        }
        let (lines, new_position) = match self.read_next_lines(&position, state.end.offset).await {
            Ok(read) => read,
            Err(error) => return Ok(Err(error)),
        };
        let is_last = new_position.read_upto >= state.end.offset;
        match self.run_disk_job(move |node| node.add_lines(position.read_upto, &lines, new_position)).await {
            Err(full @ Error::Full(_)) => Ok(Err(full)),
            added => added.map(|added| Ok(added && is_last)),
        }
    }

    /// Reads the next chunk of a journal that has `length` bytes. Returns the lines that end in this chunk, and the new position.
    async fn read_next_lines(
        self: &Arc<Self>,
        position: &JournalPosition,
        length: u64,
    ) -> Result<(Vec<u8>, JournalPosition)> {
        // `fetch` reads from any node or from the archive. The empty `ReportedStates` gives it no hint which node to ask first.
        let chunk = self
            .fetch(&position.key, position.read_upto, length - position.read_upto, &ReportedStates::default())
            .await?;
        let mut new_position = JournalPosition { read_upto: chunk.end_offset(), ..position.clone() };
        let Some(last_newline) = chunk.bytes.iter().rposition(|byte| *byte == b'\n') else {
            return Ok((Vec::new(), new_position));
        };
        new_position.indexed_upto = position.read_upto + last_newline as u64 + 1;
        let complete_part = &chunk.bytes[..=last_newline];
        if position.read_upto - position.indexed_upto > LINE_BYTES_MAX {
            // The first line is too long, so leave out its text.
            return Ok((
                complete_part.iter().copied().skip_while(|byte| *byte != b'\n').collect(),
                new_position,
            ));
        }
        let mut lines =
            Vec::from(self.fetch_all(&position.key, position.indexed_upto, position.read_upto).await?.bytes);
        lines.extend_from_slice(complete_part);
        Ok((lines, new_position))
    }

    /// Adds `lines` to the index, and moves the journal's position to `new_position`. Returns false if the journal was deleted,
    /// or if the other lane has already added the lines. That can happen because a journal changes lanes when its beginning moves
    /// to the archive.
    fn add_lines(
        &self,
        expected_read_upto: u64,
        lines: &[u8],
        new_position: JournalPosition,
    ) -> Result<bool> {
        // The store reserves some disk space for the Raft log. Indexing must leave all of it free.
        let reserve_percent = 100;
        self.disk.check_free(lines.len() as u64, reserve_percent)?;
        let (id, mut index_slot) = (journal_id(&new_position.key), self.search.index.lock());
        let read_upto = self.search.progress.lock().journals.get(&id).map(|journal| journal.read_upto);
        if read_upto != Some(expected_read_upto) || self.disk.state(&new_position.key).is_err() {
            return Ok(false);
        }
        let mut end = new_position.indexed_upto - lines.len() as u64;
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            end += line.len() as u64;
            let text = (self.config.searchable_text)(&line[..line.len() - 1]);
            if text.is_some() && index_slot.is_none() {
                *index_slot = Some(Index::open(&self.config.dir.join("index")).map_err(index_error)?);
            }
            // The last line is added even if it has no searchable text. Otherwise the index would not record the position, and
            // the node would read that line again after every restart.
            if let (Some(index), true) =
                (index_slot.as_mut(), text.is_some() || end == new_position.indexed_upto)
            {
                index.add(id, end, &text.unwrap_or_default()).map_err(index_error)?;
            }
        }
        self.search.progress.lock().journals.insert(id, new_position);
        Ok(true)
    }
}
