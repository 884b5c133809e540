//! This node's copy of the session store on disk. Each stream (an append-only byte sequence) is one file of compressed pieces,
//! which its table lists. The catalog holds the state of all streams in memory, and the ledger is the log file that makes the
//! catalog durable. Everything here blocks, except reading the catalog.
//!
//! Locks are taken in this order: a stream's table, `synced`, `ledger`, `catalog`.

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
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use self::catalog::Catalog;
pub(crate) use self::files::conflict;
use self::ledger::{Ledger, Record};
use self::pieces::Table;
use crate::node::lock;
use crate::wire::{Entry, State};
use crate::{Error, JOURNAL, Key, Result};

/// The disk space that the store leaves free for the Raft log, or a twentieth of the file system if that is less.
const RESERVE: u64 = 512 << 20;

/// The lock of a stream, with its table once that was read.
type Slot = Arc<Mutex<Option<Table>>>;

pub(crate) struct Disk {
    dir: PathBuf,
    bytes_max: u64,
    catalog: Mutex<Catalog>,
    ledger: Mutex<Ledger>,
    /// How much of the ledger is synced. Callers that wait here share the next sync.
    synced: Mutex<u64>,
    /// Whether a sync has failed. The ledger's content on disk is unknown after that.
    failed: AtomicBool,
    /// The lock and table of each stream, and whether it was used since the last `trim`.
    slots: Mutex<HashMap<Key, (Slot, bool)>>,
}

impl Disk {
    pub(crate) fn open(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        let (dir, mut catalog) = (std::path::absolute(dir)?, Catalog::default());
        let (ledger, sound) = Ledger::open(&dir, &mut catalog)?;
        if !sound {
            files::recover(&dir.join("streams"), &mut catalog)?;
        }
        let renew = !sound && (ledger.file.is_some() || catalog.count() > 0);
        let disk = Self {
            dir,
            bytes_max,
            catalog: Mutex::new(catalog),
            ledger: Mutex::new(ledger),
            synced: Mutex::default(),
            failed: AtomicBool::new(false),
            slots: Mutex::default(),
        };
        if renew {
            disk.renew_ledger()?;
        }
        Ok(disk)
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        lock(&self.catalog)
    }

    pub(crate) fn state(&self, key: &Key) -> Result<State> {
        self.catalog().state(key)
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.catalog().whole
    }

    /// All changes after `cursor`, oldest first. The catalog is unlocked between pages.
    pub(crate) fn changes(&self, cursor: &mut u64) -> impl Iterator<Item = Entry> {
        std::iter::repeat_with(|| self.catalog().changes(cursor))
            .take_while(|page| !page.is_empty())
            .flatten()
    }

    /// True if the catalog no longer reflects the directory.
    pub(crate) fn is_gone(&self) -> bool {
        self.failed.load(SeqCst) || lock(&self.ledger).is_gone()
    }

    /// Changes a stream's state. The change is durable once `sync` has returned.
    fn update(&self, key: &Key, change: impl FnOnce(State) -> State) -> Result<State> {
        let mut ledger = lock(&self.ledger);
        let old = self.state(key)?;
        let new = change(old);
        if new != old {
            ledger.add(&Record::Set(key.clone(), new))?;
            self.catalog().set(key, new);
        }
        Ok(new)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        let needed = lock(&self.ledger).written;
        let mut synced = lock(&self.synced);
        if *synced < needed {
            let ledger = lock(&self.ledger);
            let (file, written) = (ledger.file.clone(), ledger.written);
            drop(ledger);
            file.map_or(Ok(()), |file| file.sync_data()).inspect_err(|_| self.failed.store(true, SeqCst))?;
            *synced = written;
        }
        Ok(())
    }

    pub(crate) fn mark_caught_up(&self) -> Result<()> {
        let mut ledger = lock(&self.ledger);
        if !self.is_caught_up() {
            ledger.add(&Record::Whole)?;
            self.catalog().whole = true;
        }
        drop(ledger);
        self.sync()
    }

    /// Marks a stream, or all streams of a scope (a session), as deleted.
    pub(crate) fn set_tombstone(&self, key: &Key) -> Result<()> {
        unless_deleted(self.update(key, |_| State { deleted: true, ..State::default() }))
    }

    pub(crate) fn set_archived(&self, key: &Key, archived: u64) -> Result<()> {
        unless_deleted(self.update(key, |state| State { archived, ..state }))
    }

    fn renew_ledger(&self) -> io::Result<()> {
        let (mut ledger, mut cursor) = (lock(&self.ledger), 0);
        let states = self.changes(&mut cursor).map(|entry| Record::Set(entry.key, entry.state));
        ledger.replace(states.chain(self.is_caught_up().then_some(Record::Whole)))
    }

    /// Drops the tables of idle streams, and ledger lines that later ones have replaced.
    pub(crate) fn trim(&self) -> Result<()> {
        lock(&self.slots).retain(|_, (slot, used)| std::mem::take(used) || Arc::strong_count(slot) > 1);
        let lines = lock(&self.ledger).lines;
        if lines > 2 * self.catalog().count() + 200 {
            self.renew_ledger()?;
        }
        Ok(())
    }

    fn slot(&self, key: &Key) -> Slot {
        let mut slots = lock(&self.slots);
        let (slot, used) = slots.entry(key.clone()).or_default();
        *used = true;
        slot.clone()
    }

    fn path(&self, key: &Key) -> PathBuf {
        self.dir.join("streams").join(key.path())
    }

    /// Fails if `more` bytes would exceed the size limit. Journals (the sessions' transcripts) may exceed it by an eighth.
    pub(crate) fn check_capacity(&self, key: &Key, more: u64) -> Result<()> {
        let (bytes, max) = (self.catalog().bytes, self.bytes_max);
        // The limit does not apply while catching up: the other nodes together may hold more than it allows, and a leader frees
        // no space before it is caught up.
        let whole = self.is_caught_up();
        let has_priority = key.file == JOURNAL || !whole;
        if whole && bytes + more > max.saturating_add(if has_priority { max / 8 } else { 0 }) {
            return Err(Error::Full(format!(
                "the store has {bytes} of at most {max} bytes and no room for {more} more; delete sessions, \
                 raise sessions.bytes_max or set sessions.archive"
            )));
        }
        self.check_free(more, if has_priority { 110 } else { 150 })
    }

    /// Fails unless `percent` of `RESERVE` stay free after writing `more` bytes.
    pub(crate) fn check_free(&self, more: u64, percent: u64) -> Result<()> {
        let Some(system) = self.dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()) else {
            return Ok(());
        };
        let [free, total] = [system.f_bavail, system.f_blocks].map(|n| n.saturating_mul(system.f_frsize));
        if free.saturating_sub(more) >= RESERVE.min(total / 20) * percent / 100 {
            return Ok(());
        }
        Err(Error::Full(format!(
            "the file system of {} has only {} MiB free, reserved for the cluster's log; make room there",
            self.dir.display(),
            free >> 20
        )))
    }

    /// True if more than `percent` of the size limit is used, or the file system's free space is close to `RESERVE`.
    pub(crate) fn is_nearly_full(&self, percent: u64) -> bool {
        let bytes = self.catalog().bytes;
        bytes > self.bytes_max / 100 * percent || self.check_free(0, 200).is_err()
    }
}

/// Ignores the error of work that a deletion has made unnecessary.
pub(crate) fn unless_deleted<T>(result: Result<T>) -> Result<()> {
    match result {
        Ok(_) | Err(Error::Deleted) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Ignores the error when the file to remove does not exist.
pub(crate) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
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
    fn the_file_system_bounds_a_store_without_a_bound() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::open(dir.path(), u64::MAX).unwrap();
        let refusal = disk.check_capacity(&Key::new("a", 1, JOURNAL), 1 << 60);
        assert!(matches!(refusal, Err(Error::Full(why)) if why.contains("cluster's log")));
    }
}
