//! Implements openraft's log storage on a RocksDB database. The database holds the log entries and a few named values, such as
//! the vote, which are called meta cells.
//!
//! Writes reach the database in order. A background thread syncs them to disk, many writes at a time. Each entry stores the
//! checksum of its predecessor. A separate file, the high-water mark, records what has been synced: the vote, and the ids of the
//! last entry and the last purged entry. A restarting node uses the mark to detect lost writes (rule P19 in docs/internals/protocol.md).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{LogIdOptionExt, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use rocksdb::{DB, Direction, IteratorMode, WriteBatch};
use tokio::sync::{Notify, watch};

use crate::codec;
use crate::db::{LOGS, META, column_family, to_io_error};
use crate::fatal::FatalFailures;
use crate::log::group_commit::{CommitThread, GroupCommit, PendingWrite, Waiter};
use crate::log::mark::{MarkKeeper, MarkThread, MarkUpdate};
use crate::log::sync_point;
use crate::log::tail::Tail;
use crate::metrics::Counters;
use crate::record::raft_types::{decode_message, entry_from_pb, entry_to_pb, log_id_to_pb, vote_to_pb};
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

/// Maximum bytes that one read for replication returns, so that the gRPC message to the follower stays small.
const READ_BYTES_MAX: usize = 2 << 20;

/// The size limit of the log's stored entries.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A log that exceeds its limit is purged down to this size.
const LOG_BYTES_AFTER_PURGE: u64 = LOG_BYTES_MAX / 8 * 7;

/// The named values in the `meta` column family. The numbers are stored on disk as keys, so they must never be changed or reused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MetaCell {
    Vote = 1,
    /// The id of the last entry that is known to be committed.
    Committed = 2,
    /// The id of the last purged entry.
    Purged = 3,
    /// Which node and cluster this log belongs to.
    Identity = 4,
}

impl MetaCell {
    pub(crate) const fn key(self) -> [u8; 1] {
        [self as u8]
    }

    /// Wraps `body` with a checksum and the cell's number, for storing.
    pub(crate) fn seal(self, body: &[u8]) -> Vec<u8> {
        // The 0 is the predecessor's checksum. Unlike a log entry, a cell has no predecessor.
        codec::wrap_with_checksum(self as u64, 0, body).0
    }
}

/// A handle to the log. The writer and all readers use clones of it.
#[derive(Clone)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

// The order of the fields matters on drop. First the sync queue closes, then the sync thread ends, and then the high-water
// mark is written one last time.
struct Inner {
    /// The queue of the sync thread. In the names `GroupCommit` and `CommitThread`, "commit" means a sync to disk, not a Raft
    /// commit.
    sync_queue: GroupCommit,
    /// What is kept in memory: the newest entries, the vote, and the ids of the last entry, the last committed entry and the last
    /// purged entry.
    tail: Mutex<Tail>,
    /// The high-water mark.
    mark: MarkKeeper,
    /// Storage failures are reported here, which stops the node.
    fatal: FatalFailures,
    db: Arc<DB>,
    /// Notified when the log exceeds [`LOG_BYTES_MAX`].
    over_limit: Notify,
    _sync_thread: CommitThread,
    /// Writes the high-water mark to its file in the background.
    _mark_thread: MarkThread,
    /// Dropped last, which tells the receivers from [`LogStore::subscribe_to_close`] that the database is closed.
    closed: watch::Sender<()>,
}

impl LogStore {
    /// Starts the sync thread for an opened database. `tail` is the result of scanning and checking that database.
    pub(crate) fn start(
        db: DB,
        tail: Tail,
        mark: (MarkKeeper, MarkThread),
        counters: Arc<Counters>,
        fatal: FatalFailures,
    ) -> io::Result<Self> {
        let db = Arc::new(db);
        let (mark, mark_thread) = mark;
        let (sync_queue, sync_thread) =
            GroupCommit::start(db.clone(), mark.clone(), counters, fatal.clone())?;
        let inner = Inner {
            sync_queue,
            tail: Mutex::new(tail),
            mark,
            fatal,
            db,
            over_limit: Notify::new(),
            _sync_thread: sync_thread,
            _mark_thread: mark_thread,
            closed: watch::Sender::new(()),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.inner.tail.lock()
    }

    /// Waits until the log has outgrown its limit, and returns the index up to which it must be purged.
    pub(crate) async fn wait_until_over_limit(&self) -> u64 {
        loop {
            self.inner.over_limit.notified().await;
            if let Some(upto) = self.tail().purge_index_for_size(LOG_BYTES_AFTER_PURGE) {
                return upto;
            }
        }
    }

    /// Returns a channel that never gets a value, and closes when the database is closed.
    pub(crate) fn subscribe_to_close(&self) -> watch::Receiver<()> {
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
        // This passes no updates for the high-water mark, and only waits for the sync.
        self.inner.sync_queue.submit_and_wait(Vec::new()).await?;
        self.inner.mark.write_now()
    }

    /// Writes a batch without syncing it. A failure stops the node; `operation` is used in the error message.
    fn write(&self, operation: &str, batch: WriteBatch) -> io::Result<()> {
        // Crash tests abort the process at a `sync_point`. Outside tests it does nothing.
        sync_point::reached();
        self.inner
            .db
            .write(batch)
            .map_err(to_io_error)
            .inspect_err(|error| self.inner.fatal.report_storage_failure(operation, error))?;
        sync_point::reached();
        Ok(())
    }

    /// Adds the id of the last committed entry to `batch`, unless that id is stored already.
    fn put_committed(&self, tail: &mut Tail, batch: &mut WriteBatch) -> io::Result<()> {
        if let Some(committed) = tail.committed.filter(|_| tail.committed != tail.stored_committed) {
            let body = log_id_to_pb(&committed).encode_to_vec();
            batch.put_cf(
                column_family(&self.inner.db, META)?,
                MetaCell::Committed.key(),
                MetaCell::Committed.seal(&body),
            );
            tail.stored_committed = tail.committed;
        }
        Ok(())
    }

    fn put_cell(&self, operation: &str, cell: MetaCell, body: &[u8]) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.put_cf(column_family(&self.inner.db, META)?, cell.key(), cell.seal(body));
        self.write(operation, batch)
    }

    /// Reads the entries in `[start, end)` from memory or from disk. The log must contain them all. Stops early at
    /// `bytes_max`, but always returns at least one entry.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        // The iterator sees the database as it was when the iterator was created. The `tail` lock is held from the cache lookup
        // until then, so no truncation or purge can happen between the two steps.
        let iterator = {
            let tail = self.tail();
            if let Some(entries) = tail.cached_entries(start, end, bytes_max) {
                return Ok(entries);
            }
            let from = start.to_be_bytes();
            self.inner.db.iterator_cf(
                column_family(&self.inner.db, LOGS)?,
                IteratorMode::From(&from, Direction::Forward),
            )
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (index, item) in (start..end).zip(iterator) {
            let (key, value) = item.map_err(to_io_error)?;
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

    /// The id of the last entry, even if that entry has been purged.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        let tail = self.tail();
        tail.last.or(tail.purged)
    }

    /// The id of the last entry that this node knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.tail().committed
    }

    /// Reads the entries in `[start, end)`, or a non-empty prefix of them if they are large. Fails if the log does not
    /// contain the whole range.
    pub(crate) fn read_entries(&self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        if self.clamp_to_stored(start, end) != (start, end) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("the log does not have all entries from {start} to {end}"),
            ));
        }
        self.read(start, end, READ_BYTES_MAX)
    }

    /// Reads the checksum of the entry at `index`. The next entry must store this value as its predecessor's checksum.
    fn read_checksum(&self, index: u64) -> io::Result<u32> {
        let value = self
            .inner
            .db
            .get_pinned_cf(column_family(&self.inner.db, LOGS)?, index.to_be_bytes())
            .map_err(to_io_error)?
            .ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} is missing"))
            })?;
        Ok(codec::verify_and_unwrap(index, &value)
            .map_err(|error| damaged_entry_error(index, error))?
            .checksum)
    }
}

/// Verifies the checksum of a stored entry, and decodes it.
pub(crate) fn decode_entry(index: u64, value: &[u8]) -> io::Result<LogEntry> {
    let record = codec::verify_and_unwrap(index, value).map_err(|error| damaged_entry_error(index, error))?;
    let entry = entry_from_pb(decode_message(record.body)?)?;
    if entry.log_id.index() != index {
        return Err(damaged_entry_error(
            index,
            codec::CodecError::Misplaced { expected: index, found: entry.log_id.index() },
        ));
    }
    Ok(entry)
}

fn damaged_entry_error(index: u64, error: codec::CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index}: {error}"))
}

/// Converts any range to the half-open form `[start, end)`.
fn to_half_open<RB: RangeBounds<u64>>(range: &RB) -> (u64, u64) {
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
        let (start, end) = to_half_open(&range);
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
        // The vote goes through the same RocksDB write-ahead log and sync queue as the entries, so that the vote and the entries
        // reach the disk in the order in which they were written.
        self.put_cell("saving the vote", MetaCell::Vote, &vote_to_pb(vote).encode_to_vec())?;
        self.inner.sync_queue.submit_and_wait(vec![MarkUpdate::Vote(*vote)]).await?;
        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // The id is written to disk only with the next append. That is safe. At startup, a node applies the entries up to
        // the stored id before it accepts Raft connections (rule P20). With an outdated id, it just applies the rest later.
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
            let logs = column_family(&self.inner.db, LOGS)?;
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
                let (value, entry_checksum) = codec::wrap_with_checksum(index, checksum, &body);
                batch.put_cf(logs, index.to_be_bytes(), &value);
                (previous, checksum) = (Some(entry.log_id), entry_checksum);
                appended.push((entry, value.len()));
            }
            self.put_committed(&mut tail, &mut batch)?;
            self.write("appending to the log", batch)?;
            tail.extend(appended, checksum);
            if tail.total_bytes() > LOG_BYTES_MAX {
                self.inner.over_limit.notify_one();
            }
            tail.last
        };
        self.inner.sync_queue.submit(PendingWrite {
            mark_updates: vec![MarkUpdate::Last(last)],
            waiter: Waiter::Append(callback),
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.next_index();
        let (first, next) = self.tail().bounds();
        if from >= next {
            return Ok(());
        }
        // Wait for earlier appends to be synced, so that they do not raise the high-water mark after this function lowers it.
        self.inner.sync_queue.submit_and_wait(Vec::new()).await?;
        // The last entry that remains stored, if any does.
        let last_kept = if from > first { last } else { None };
        let purged = self.tail().purged;
        self.inner.mark.lower(last_kept.or(purged)).inspect_err(|error| {
            self.inner.fatal.report_storage_failure("lowering the high-water mark", error)
        })?;
        let checksum = match last_kept {
            Some(last_kept) => self.read_checksum(last_kept.index())?,
            None => 0,
        };
        {
            let mut tail = self.tail();
            let mut batch = WriteBatch::default();
            let range = (from.max(first).to_be_bytes(), next.to_be_bytes());
            batch.delete_range_cf(column_family(&self.inner.db, LOGS)?, range.0, range.1);
            self.write("truncating the log", batch)?;
            tail.truncate(last_kept, checksum);
        }
        self.inner.sync_queue.submit_and_wait(vec![MarkUpdate::Last(last_kept.or(purged))]).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut tail = self.tail();
            if tail.purged >= Some(upto) {
                return Ok(());
            }
            let mut batch = WriteBatch::default();
            let body = log_id_to_pb(&upto).encode_to_vec();
            batch.put_cf(
                column_family(&self.inner.db, META)?,
                MetaCell::Purged.key(),
                MetaCell::Purged.seal(&body),
            );
            let end = (upto.index() + 1).to_be_bytes();
            batch.delete_range_cf(column_family(&self.inner.db, LOGS)?, 0_u64.to_be_bytes(), end);
            self.write("purging the log", batch)?;
            tail.purge(upto);
        }
        self.inner
            .sync_queue
            .submit(PendingWrite { mark_updates: vec![MarkUpdate::Purged(upto)], waiter: Waiter::Nobody })
    }
}

/// Reads a meta cell of an opened log database.
pub(crate) fn read_cell<M: Message + Default>(db: &DB, cell: MetaCell) -> io::Result<Option<M>> {
    let Some(value) = db.get_cf(column_family(db, META)?, cell.key()).map_err(to_io_error)? else {
        return Ok(None);
    };
    let record = codec::verify_and_unwrap(cell as u64, &value).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("meta cell {cell:?}: {error}"))
    })?;
    Ok(Some(decode_message(record.body)?))
}
