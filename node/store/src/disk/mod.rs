//! This node's copy, on disk, of the session store.
//!
//! Each stream is one file of compressed pieces, and has a *table* that lists those pieces. The *catalog* holds the state of all
//! streams in memory. The *ledger* is a file with one line for each change of the catalog, and makes the catalog durable.
//! Everything here blocks, except reading the catalog.
//!
//! A node that is new or has lost data must *catch up*: it copies the missing data from the other nodes.
//!
//! Locks are taken in this order: a stream's table, `synced_lines`, `ledger`, `catalog`.

mod catalog;
mod files;
mod ledger;
mod pieces;
mod rewrite;

use std::collections::HashMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use parking_lot::{Mutex, MutexGuard};

use self::catalog::Catalog;
pub(crate) use self::files::conflict_error;
use self::ledger::{CatalogLedger, Record};
use self::pieces::PieceTable;
use crate::wire::{Entry, StreamState};
use crate::{DiskShortage, DiskSpace, Error, JOURNAL, Key, Machine, Result};

/// The disk space that the store leaves free for the Raft log. On a small file system the reserve is a twentieth of the file
/// system's size instead.
const RESERVE_BYTES: u64 = 512 << 20;
/// The free space, in percent of the reserve, below which a node raises an alarm, refuses blobs and refuses journals. Eviction begins at
/// 200 %, so a working archive prevents the alarm.
const ALARM_PERCENT: u64 = 175;
const BLOBS_PERCENT: u64 = 150;
const JOURNALS_PERCENT: u64 = 110;

/// The lock of a stream. It guards the stream's table, which is `None` until it has been read from disk.
type StreamLock = Arc<Mutex<Option<PieceTable>>>;

pub(crate) struct Disk {
    dir: PathBuf,
    bytes_max: u64,
    machine: Arc<dyn Machine>,
    catalog: Mutex<Catalog>,
    ledger: Mutex<CatalogLedger>,
    /// How many of the lines written to the ledger are synced. Callers that wait for this lock are all served by the next sync.
    synced_lines: Mutex<u64>,
    /// Whether a sync has failed. The ledger's content on disk is unknown after that.
    sync_failed: AtomicBool,
    /// The lock of each stream, and whether the stream was used since the last call of `trim_cache_and_ledger`.
    stream_locks: Mutex<HashMap<Key, (StreamLock, bool)>>,
}

impl Disk {
    pub(crate) fn open(dir: &Path, bytes_max: u64, machine: Arc<dyn Machine>) -> io::Result<Self> {
        let (dir, mut catalog) = (std::path::absolute(dir)?, Catalog::default());
        let (ledger, is_intact) = CatalogLedger::open(&dir, &mut catalog)?;
        if !is_intact {
            // The ledger is missing or damaged, so the streams' lengths are read from their files.
            files::recover_lengths(&dir.join("streams"), &mut catalog)?;
        }
        let must_rewrite_ledger = !is_intact && (ledger.file.is_some() || catalog.count() > 0);
        let disk = Self {
            dir,
            bytes_max,
            machine,
            catalog: Mutex::new(catalog),
            ledger: Mutex::new(ledger),
            synced_lines: Mutex::default(),
            sync_failed: AtomicBool::new(false),
            stream_locks: Mutex::default(),
        };
        if must_rewrite_ledger {
            disk.rewrite_ledger()?;
        }
        Ok(disk)
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    pub(crate) fn state(&self, key: &Key) -> Result<StreamState> {
        self.catalog().state(key)
    }

    /// Whether this node has all data that the store has acknowledged to writers.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.catalog().is_caught_up
    }

    /// The streams that have changed since `cursor`, oldest change first. Advances `cursor`. The entries are fetched in pages,
    /// and the catalog is unlocked between pages.
    pub(crate) fn changes(&self, cursor: &mut u64) -> impl Iterator<Item = Entry> {
        std::iter::repeat_with(|| self.catalog().changes_after(cursor))
            .take_while(|page| !page.is_empty())
            .flatten()
    }

    /// True if the catalog can no longer be trusted to match the disk: a sync has failed, or the ledger file was removed,
    /// replaced or truncated.
    pub(crate) fn is_broken(&self) -> bool {
        self.sync_failed.load(SeqCst) || self.ledger.lock().was_changed_externally()
    }

    /// Changes a stream's state. The change is durable once `sync` has returned.
    fn update(&self, key: &Key, change: impl FnOnce(StreamState) -> StreamState) -> Result<StreamState> {
        let mut ledger = self.ledger.lock();
        let old = self.state(key)?;
        let new = change(old);
        if new != old {
            ledger.add(&Record::Set(key.clone(), new))?;
            self.catalog().set(key, new);
        }
        Ok(new)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        let needed = self.ledger.lock().write_count;
        let mut synced = self.synced_lines.lock();
        if *synced < needed {
            let ledger = self.ledger.lock();
            let (file, written) = (ledger.file.clone(), ledger.write_count);
            drop(ledger);
            file.map_or(Ok(()), |file| file.sync_data())
                .inspect_err(|_| self.sync_failed.store(true, SeqCst))?;
            *synced = written;
        }
        Ok(())
    }

    pub(crate) fn mark_caught_up(&self) -> Result<()> {
        let mut ledger = self.ledger.lock();
        if !self.is_caught_up() {
            // `Whole` is the ledger's marker for "caught up".
            ledger.add(&Record::Whole)?;
            self.catalog().is_caught_up = true;
        }
        drop(ledger);
        self.sync()
    }

    /// Marks a stream as deleted. A key can also name a whole session. All streams of that session are then deleted.
    pub(crate) fn set_tombstone(&self, key: &Key) -> Result<()> {
        ignore_deleted(self.update(key, |_| StreamState { deleted: true, ..StreamState::default() }))
    }

    /// Records how many bytes of a stream have been copied to the archive in object storage.
    pub(crate) fn set_archived(&self, key: &Key, archived_bytes: u64) -> Result<()> {
        ignore_deleted(self.update(key, |state| StreamState { archived: archived_bytes, ..state }))
    }

    fn rewrite_ledger(&self) -> io::Result<()> {
        let (mut ledger, mut cursor) = (self.ledger.lock(), 0);
        let states = self.changes(&mut cursor).map(|entry| Record::Set(entry.key, entry.state));
        ledger.replace(states.chain(self.is_caught_up().then_some(Record::Whole)))
    }

    /// Drops the tables of idle streams from memory, and rewrites the ledger if most of its lines are obsolete.
    pub(crate) fn trim_cache_and_ledger(&self) -> Result<()> {
        self.stream_locks
            .lock()
            .retain(|_, (stream_lock, used)| std::mem::take(used) || Arc::strong_count(stream_lock) > 1);
        let lines = self.ledger.lock().line_count;
        if lines > 2 * self.catalog().count() + 200 {
            self.rewrite_ledger()?;
        }
        Ok(())
    }

    fn stream_lock(&self, key: &Key) -> StreamLock {
        let mut stream_locks = self.stream_locks.lock();
        let (stream_lock, used) = stream_locks.entry(key.clone()).or_default();
        *used = true;
        stream_lock.clone()
    }

    fn path(&self, key: &Key) -> PathBuf {
        self.dir.join("streams").join(key.path())
    }

    /// Fails if writing `extra_bytes` would exceed the size limit, or leave too little free space in the file system. Journals
    /// have priority: they are allowed to exceed the limit by an eighth, and to leave less free space.
    pub(crate) fn check_capacity(&self, key: &Key, extra_bytes: u64) -> Result<()> {
        let (bytes, max) = (self.catalog().total_file_bytes, self.bytes_max);
        // The size limit does not apply while this node catches up. The data that it must copy might exceed the limit. If this
        // node is the Raft leader, it frees no space until it has caught up, so with the limit it could be stuck forever.
        let is_caught_up = self.is_caught_up();
        let has_priority = key.file == JOURNAL || !is_caught_up;
        if is_caught_up
            && bytes.saturating_add(extra_bytes) > max.saturating_add(if has_priority { max / 8 } else { 0 })
        {
            return Err(Error::Full(format!(
                "the store has {bytes} of at most {max} bytes and no room for {extra_bytes} more; \
                 raise sessions.bytes_max or set sessions.archive"
            )));
        }
        let reserve_percent = if has_priority { JOURNALS_PERCENT } else { BLOBS_PERCENT };
        self.check_free(extra_bytes, reserve_percent)
    }

    /// Fails if, after writing `extra_bytes`, the free space would be less than `reserve_percent` percent of the reserve (see
    /// `RESERVE_BYTES`).
    pub(crate) fn check_free(&self, extra_bytes: u64, reserve_percent: u64) -> Result<()> {
        let Some(DiskSpace { free, total }) = self.machine.disk_space(&self.dir) else { return Ok(()) };
        if free.saturating_sub(extra_bytes) >= part_of_reserve(total, reserve_percent) {
            return Ok(());
        }
        Err(Error::Full(format!(
            "the file system of {} has {} MiB free and no room for {extra_bytes} more bytes, since {} MiB are reserved for the \
             cluster's log; make room there",
            self.dir.display(),
            free >> 20,
            part_of_reserve(total, reserve_percent) >> 20
        )))
    }

    /// Whether the file system is nearly full. Without an archive that is also so once the store has taken four fifths of the space that
    /// the file system leaves to it, as with the size limit.
    pub(crate) fn shortage(&self, has_archive: bool) -> Option<DiskShortage> {
        let DiskSpace { free, total } = self.machine.disk_space(&self.dir)?;
        let blobs_stop_at = part_of_reserve(total, BLOBS_PERCENT);
        let is_mostly_used = free.saturating_sub(blobs_stop_at) < self.catalog().total_file_bytes / 4;
        (free < part_of_reserve(total, ALARM_PERCENT) || (is_mostly_used && !has_archive))
            .then_some(DiskShortage { free, blobs_stop_at })
    }

    /// True if more than `percent` percent of the size limit is used, or if the file system's free space is less than twice the
    /// reserve.
    pub(crate) fn is_nearly_full(&self, percent: u64) -> bool {
        let bytes = self.catalog().total_file_bytes;
        bytes > self.bytes_max / 100 * percent || self.check_free(0, 200).is_err()
    }
}

/// `percent` percent of the reserve of a file system of `total` bytes.
fn part_of_reserve(total: u64, percent: u64) -> u64 {
    RESERVE_BYTES.min(total / 20) * percent / 100
}

/// Treats `Error::Deleted` as success, because work on a deleted stream is no longer needed.
pub(crate) fn ignore_deleted<T>(result: Result<T>) -> Result<()> {
    match result {
        Ok(_) | Err(Error::Deleted) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Treats `NotFound` as success, for removing a file that might not exist.
pub(crate) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    dir.parent().map_or(Ok(()), make_dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    sync_parent(dir)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_without_a_size_limit_is_still_limited_by_the_free_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::open(dir.path(), u64::MAX, Arc::new(crate::machine::ThisMachine)).unwrap();
        let refusal = disk.check_capacity(&Key::new("a", 1, JOURNAL), 1 << 60);
        assert!(matches!(refusal, Err(Error::Full(message)) if message.contains("cluster's log")));
    }
}
