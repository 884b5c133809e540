//! openraft's log storage, on a RocksDB database that holds the entries and a few single values (cells), such as the vote.
//!
//! Writes reach the database in order, and one thread syncs many of them together. Each entry stores the checksum of its predecessor. A
//! separate file, the high-water mark, records how far the log has been synced, so that a restart detects lost entries (rule P19 in
//! docs/protocol.md).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{LogIdOptionExt, OptionalSend};
use prost::Message;
use rocksdb::{DB, Direction, IteratorMode, WriteBatch};
use tokio::sync::{Notify, watch};

use crate::codec;
use crate::db::{LOGS, META, family, to_io};
use crate::fatal::Fatal;
use crate::log::group_commit::{CommitThread, GroupCommit, Job, Waiter};
use crate::log::mark::{MarkKeeper, MarkThread, MarkUpdate};
use crate::log::sync_point;
use crate::log::tail::Tail;
use crate::metrics::Counters;
use crate::record::position::{decode, entry_from_pb, entry_to_pb, log_id_to_pb, vote_to_pb};
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

/// Maximum bytes that one read for replication returns, so that an append stays a small gRPC message.
const READ_BYTES_MAX: usize = 2 << 20;

/// The size limit of the log's stored entries.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A log that exceeds its limit is purged down to this size.
const LOG_BYTES_AFTER_PURGE: u64 = LOG_BYTES_MAX / 8 * 7;

/// The single values in the `meta` column family. The numbers are stored on disk as keys, so they must never be changed or reused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Cell {
    Vote = 1,
    Committed = 2,
    Purged = 3,
    Identity = 4,
}

impl Cell {
    pub(crate) const fn key(self) -> [u8; 1] {
        [self as u8]
    }

    /// Wraps `body` with a checksum and the cell's number, for storing.
    pub(crate) fn seal(self, body: &[u8]) -> Vec<u8> {
        // Only entries store the checksum of a predecessor, so a cell passes 0 for that.
        codec::seal(self as u64, 0, body).0
    }
}

/// A handle to the log. The writer and all readers use clones of it.
#[derive(Clone)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

// The order of the fields matters on drop: the queue closes, then the sync thread ends, then the mark is written a last time.
struct Inner {
    /// The queue of the sync thread. Its "commit" is a sync to disk, not a Raft commit.
    commits: GroupCommit,
    /// The log's positions and newest entries, in memory.
    tail: Mutex<Tail>,
    /// The high-water mark.
    mark: MarkKeeper,
    /// Takes the storage failures that must stop the node.
    fatal: Fatal,
    db: Arc<DB>,
    /// Notified when the log exceeds [`LOG_BYTES_MAX`].
    over_limit: Notify,
    _commit_thread: CommitThread,
    _mark_thread: MarkThread,
    /// Dropped last: tells [`LogStore::closed`] that the database is closed.
    closed: watch::Sender<()>,
}

impl LogStore {
    /// Starts the sync thread for an opened database. `tail` is the result of scanning and checking that database.
    pub(crate) fn start(
        db: DB,
        tail: Tail,
        mark: (MarkKeeper, MarkThread),
        counters: Arc<Counters>,
        fatal: Fatal,
    ) -> io::Result<Self> {
        let db = Arc::new(db);
        let (mark, mark_thread) = mark;
        let (commits, commit_thread) = GroupCommit::start(db.clone(), mark.clone(), counters, fatal.clone())?;
        let inner = Inner {
            commits,
            tail: Mutex::new(tail),
            mark,
            fatal,
            db,
            over_limit: Notify::new(),
            _commit_thread: commit_thread,
            _mark_thread: mark_thread,
            closed: watch::Sender::new(()),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.inner.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the log has outgrown its limit, and returns the index up to which it must be purged.
    pub(crate) async fn wait_until_over_bound(&self) -> u64 {
        loop {
            self.inner.over_limit.notified().await;
            if let Some(upto) = self.tail().excess(LOG_BYTES_AFTER_PURGE) {
                return upto;
            }
        }
    }

    /// Returns a channel that never gets a value, and closes when the database is closed.
    pub(crate) fn closed(&self) -> watch::Receiver<()> {
        self.inner.closed.subscribe()
    }

    /// Syncs all writes and updates the high-water mark, for a clean stop.
    pub(crate) async fn close(&self) -> io::Result<()> {
        {
            let mut batch = WriteBatch::default();
            self.put_committed(&mut self.tail(), &mut batch)?;
            if !batch.is_empty() {
                self.write("saving the committed position", batch)?;
            }
        }
        // An empty job only waits for the sync.
        self.inner.commits.submit_and_wait(Vec::new()).await?;
        self.inner.mark.write_now()
    }

    /// Writes a batch without syncing it. A failure stops the node; `doing` describes the operation in that error.
    fn write(&self, doing: &str, batch: WriteBatch) -> io::Result<()> {
        // Crash tests abort the process at a `sync_point`. Outside tests it does nothing.
        sync_point::reached();
        self.inner
            .db
            .write(batch)
            .map_err(to_io)
            .inspect_err(|error| self.inner.fatal.storage(doing, error))?;
        sync_point::reached();
        Ok(())
    }

    /// Adds the committed position to `batch`, unless it is stored already.
    fn put_committed(&self, tail: &mut Tail, batch: &mut WriteBatch) -> io::Result<()> {
        if let Some(committed) = tail.committed.filter(|_| tail.committed != tail.stored_committed) {
            let body = log_id_to_pb(&committed).encode_to_vec();
            batch.put_cf(family(&self.inner.db, META)?, Cell::Committed.key(), Cell::Committed.seal(&body));
            tail.stored_committed = tail.committed;
        }
        Ok(())
    }

    fn put_cell(&self, doing: &str, cell: Cell, body: &[u8]) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.put_cf(family(&self.inner.db, META)?, cell.key(), cell.seal(body));
        self.write(doing, batch)
    }

    /// Reads the entries in `[start, end)` from memory or from disk. The log must contain them all. Stops early at `bytes_max`, but
    /// always returns at least one entry.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        // The iterator reads a consistent view. It is created under the lock, so that no truncation or purge comes in between.
        let iterator = {
            let tail = self.tail();
            if let Some(entries) = tail.cached(start, end, bytes_max) {
                return Ok(entries);
            }
            let from = start.to_be_bytes();
            self.inner
                .db
                .iterator_cf(family(&self.inner.db, LOGS)?, IteratorMode::From(&from, Direction::Forward))
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (index, item) in (start..end).zip(iterator) {
            let (key, value) = item.map_err(to_io)?;
            if *key != index.to_be_bytes() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("log entry {index} is missing"),
                ));
            }
            bytes += value.len();
            if bytes > bytes_max && !entries.is_empty() {
                return Ok(entries);
            }
            entries.push(decode_entry(index, &value)?);
        }
        if entries.len() as u64 != end - start {
            let missing = start + entries.len() as u64;
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("log entry {missing} is missing"),
            ));
        }
        Ok(entries)
    }

    /// The part of `[start, end)` that the log contains.
    fn clamp_to_stored(&self, start: u64, end: u64) -> (u64, u64) {
        let tail = self.tail();
        let (first, next) = tail.bounds();
        (start.max(first), end.min(next))
    }

    /// The last entry, even if it has been purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        let tail = self.tail();
        tail.last.or(tail.purged)
    }

    /// The last entry that this node knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.tail().committed
    }

    /// Reads the entries in `[start, end)`, or a non-empty prefix of them if they are large. Fails if the log does not contain the whole
    /// range.
    pub(crate) fn entries(&self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        if self.clamp_to_stored(start, end) != (start, end) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("the log does not have all entries from {start} to {end}"),
            ));
        }
        self.read(start, end, READ_BYTES_MAX)
    }

    /// The checksum of a stored entry, which the next appended entry must store.
    fn checksum(&self, index: u64) -> io::Result<u32> {
        let value = self
            .inner
            .db
            .get_pinned_cf(family(&self.inner.db, LOGS)?, index.to_be_bytes())
            .map_err(to_io)?
            .ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} is missing"))
            })?;
        Ok(codec::open(index, &value).map_err(|error| damaged(index, error))?.checksum)
    }
}

/// Verifies the checksum of a stored entry, and decodes it.
pub(crate) fn decode_entry(index: u64, value: &[u8]) -> io::Result<LogEntry> {
    let record = codec::open(index, value).map_err(|error| damaged(index, error))?;
    let entry = entry_from_pb(decode(record.body)?)?;
    if entry.log_id.index() != index {
        return Err(damaged(
            index,
            codec::CodecError::Misplaced { expected: index, found: entry.log_id.index() },
        ));
    }
    Ok(entry)
}

fn damaged(index: u64, error: codec::CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index}: {error}"))
}

/// Converts any range to the half-open form `[start, end)`.
fn bounds<RB: RangeBounds<u64>>(range: &RB) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (start, end) = bounds(&range);
        let (start, end) = self.clamp_to_stored(start, end);
        if start >= end {
            return Ok(Vec::new());
        }
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let (start, end) = self.clamp_to_stored(start, end);
        if start >= end {
            return Ok(Vec::new());
        }
        self.read(start, end, READ_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.tail().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last.or(tail.purged) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        // The vote goes through the same write-ahead log and sync queue as the entries, so that they reach the disk in order.
        self.put_cell("saving the vote", Cell::Vote, &vote_to_pb(vote).encode_to_vec())?;
        self.inner.commits.submit_and_wait(vec![MarkUpdate::Vote(*vote)]).await?;
        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // This is stored only with the next append. That is safe: with an older position, a restarted node just applies fewer entries
        // before it opens its port (rule P20).
        self.tail().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let last = {
            let mut tail = self.tail();
            let logs = family(&self.inner.db, LOGS)?;
            let mut batch = WriteBatch::default();
            let mut appended = Vec::new();
            let (mut previous, mut checksum) = (tail.last.or(tail.purged), tail.checksum);
            for entry in entries {
                let index = entry.log_id.index();
                if previous.is_some_and(|previous| previous.index() + 1 != index) {
                    return Err(io::Error::other(format!(
                        "append of entry {index} after {} would leave a hole",
                        previous.next_index() - 1
                    )));
                }
                let body = entry_to_pb(&entry).encode_to_vec();
                let (value, entry_checksum) = codec::seal(index, checksum, &body);
                batch.put_cf(logs, index.to_be_bytes(), &value);
                (previous, checksum) = (Some(entry.log_id), entry_checksum);
                appended.push((entry, value.len()));
            }
            self.put_committed(&mut tail, &mut batch)?;
            self.write("appending to the log", batch)?;
            tail.extend(appended, checksum);
            if tail.bytes() > LOG_BYTES_MAX {
                self.inner.over_limit.notify_one();
            }
            tail.last
        };
        self.inner
            .commits
            .submit(Job { mark_updates: vec![MarkUpdate::Last(last)], waiter: Waiter::Append(callback) })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.next_index();
        let (first, next) = self.tail().bounds();
        if from >= next {
            return Ok(());
        }
        // Wait for earlier appends to be synced, so that they do not raise the mark after it is lowered.
        self.inner.commits.submit_and_wait(Vec::new()).await?;
        // The last entry that remains stored, if any does.
        let kept = if from > first { last } else { None };
        let purged = self.tail().purged;
        self.inner
            .mark
            .lower(kept.or(purged))
            .inspect_err(|error| self.inner.fatal.storage("lowering the high-water mark", error))?;
        let checksum = match kept {
            Some(kept) => self.checksum(kept.index())?,
            None => 0,
        };
        {
            let mut tail = self.tail();
            let mut batch = WriteBatch::default();
            let range = (from.max(first).to_be_bytes(), next.to_be_bytes());
            batch.delete_range_cf(family(&self.inner.db, LOGS)?, range.0, range.1);
            self.write("truncating the log", batch)?;
            tail.truncate(kept, checksum);
        }
        self.inner.commits.submit_and_wait(vec![MarkUpdate::Last(kept.or(purged))]).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut tail = self.tail();
            if tail.purged >= Some(upto) {
                return Ok(());
            }
            let mut batch = WriteBatch::default();
            let body = log_id_to_pb(&upto).encode_to_vec();
            batch.put_cf(family(&self.inner.db, META)?, Cell::Purged.key(), Cell::Purged.seal(&body));
            let end = (upto.index() + 1).to_be_bytes();
            batch.delete_range_cf(family(&self.inner.db, LOGS)?, 0_u64.to_be_bytes(), end);
            self.write("purging the log", batch)?;
            tail.purge(upto);
        }
        self.inner
            .commits
            .submit(Job { mark_updates: vec![MarkUpdate::Purged(upto)], waiter: Waiter::Nobody })
    }
}

/// Reads a meta cell of an opened log database.
pub(crate) fn read_cell<M: Message + Default>(db: &DB, cell: Cell) -> io::Result<Option<M>> {
    let Some(value) = db.get_cf(family(db, META)?, cell.key()).map_err(to_io)? else {
        return Ok(None);
    };
    let record = codec::open(cell as u64, &value).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("meta cell {cell:?}: {error}"))
    })?;
    Ok(Some(decode(record.body)?))
}
