//! Builds and installs snapshots of the state. A snapshot is a directory with a RocksDB checkpoint of the state database.
//!
//! To install one, the node copies it to a new state database, and then rewrites the pointer file `ACTIVE`, which names the database in
//! use.
//!
//! `sync_point::reached` marks the places where crash tests abort the process. Outside tests it does nothing.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rocksdb::WriteBatch;
use rocksdb::checkpoint::Checkpoint;

use crate::db::to_io;
use crate::layout::{Layout, replace_file, sync_dir};
use crate::log::sync_point;
use crate::state::db::{StateDb, position_name, put_digest, put_identity, put_membership};
use crate::state::store::{Image, StateStore};
use crate::types::SnapshotMeta;

/// A counter that gives each exported snapshot its own directory name.
static EXPORTS: AtomicU64 = AtomicU64::new(0);

/// The directory of a complete, read-only snapshot. If it is marked as superseded, dropping it deletes the directory.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    superseded: AtomicBool,
}

impl SnapshotDir {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, superseded: AtomicBool::new(false) }
    }

    /// A received or exported snapshot, whose directory is deleted on drop.
    pub(crate) fn temporary(path: PathBuf) -> Self {
        Self { path, superseded: AtomicBool::new(true) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        // Transfers hold this value in an `Arc`, so none of them is still reading the directory.
        if self.superseded.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "an old snapshot was not removed");
        }
    }
}

/// Finds the newest finished snapshot, and deletes older and unfinished ones. Unreadable ones are left in place.
pub(crate) fn newest_snapshot(layout: &Layout) -> io::Result<Option<(SnapshotMeta, Arc<SnapshotDir>)>> {
    fs::create_dir_all(layout.snapshots())?;
    let mut newest: Option<(SnapshotMeta, PathBuf)> = None;
    let mut obsolete = Vec::new();
    for file in fs::read_dir(layout.snapshots())? {
        let path = file?.path();
        // An unfinished snapshot has a name that ends in `.tmp`.
        let finished = path.extension().is_none();
        match finished.then(|| read_meta(&path)) {
            Some(Ok(meta)) if newest.as_ref().is_none_or(|(best, _)| meta.last_log_id > best.last_log_id) => {
                obsolete.extend(newest.replace((meta, path)).map(|(_, path)| path));
            }
            Some(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "an unreadable snapshot is ignored and kept");
            }
            Some(Ok(_)) | None => obsolete.push(path),
        }
    }
    for path in obsolete {
        fs::remove_dir_all(&path)?;
    }
    Ok(newest.map(|(meta, path)| (meta, Arc::new(SnapshotDir::new(path)))))
}

/// Reads the log position and the membership of the snapshot in `path`.
pub(crate) fn read_meta(path: &Path) -> io::Result<SnapshotMeta> {
    let db = StateDb::open_snapshot(path)?;
    Ok(SnapshotMeta { last_log_id: db.applied()?, last_membership: db.membership()? })
}

/// Creates a durable checkpoint and makes it the current snapshot. The checkpoint also flushes the state database, so the log entries
/// that it covers may be purged afterwards.
pub(crate) fn build(store: &StateStore) -> io::Result<(SnapshotMeta, Arc<SnapshotDir>)> {
    let snapshots = store.layout().snapshots();
    let temporary = snapshots.join("building.tmp");
    remove_if_present(&temporary)?;
    {
        let db = store.db();
        Checkpoint::new(db.db()?)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&temporary))
            .map_err(to_io)?;
    }
    sync_point::reached();
    let meta = read_meta(&temporary)?;
    let path = rename_to_final(&snapshots, &temporary, &meta)?;
    Ok((meta.clone(), set_current(store, meta, path)))
}

/// Syncs a complete snapshot directory, and renames it after its log position.
fn rename_to_final(snapshots: &Path, temporary: &Path, meta: &SnapshotMeta) -> io::Result<PathBuf> {
    let path = snapshots.join(position_name(meta.last_log_id.as_ref()));
    if path.exists() {
        // A snapshot at this position already exists, and it has the same rows.
        fs::remove_dir_all(temporary)?;
        return Ok(path);
    }
    sync_point::reached();
    sync_tree(temporary)?;
    sync_point::reached();
    fs::rename(temporary, &path)?;
    sync_point::reached();
    sync_dir(snapshots)?;
    Ok(path)
}

/// Makes `path` the current snapshot. The previous one is deleted when its last reader is done.
fn set_current(store: &StateStore, meta: SnapshotMeta, path: PathBuf) -> Arc<SnapshotDir> {
    let mut current = store.snapshot();
    if let Some((_, dir)) = current.as_ref()
        && dir.path() == path
    {
        return dir.clone();
    }
    let dir = Arc::new(SnapshotDir::new(path));
    if let Some((_, old)) = current.replace((meta, dir.clone())) {
        old.superseded.store(true, Ordering::Relaxed);
    }
    dir
}

/// A state database that was made from a snapshot and is not in use yet.
pub(crate) struct Prepared {
    pub(crate) db: StateDb,
    /// The database's content, loaded into memory.
    pub(crate) image: Image,
    /// The directory in which the snapshot itself is stored.
    pub(crate) snapshot_path: PathBuf,
}

/// Installs a received or stored snapshot: fills, checks and loads a new database, then switches the pointer file to it. A crash leaves
/// either the old state or the new one.
pub(crate) fn install(store: &StateStore, meta: &SnapshotMeta, source: &SnapshotDir) -> io::Result<()> {
    let Prepared { db, image, snapshot_path } = prepare(store, meta, source)?;
    let _writing = store.lock_for_writing();
    activate(store, meta, db, image, snapshot_path)
}

/// Stores the snapshot in this node's snapshot directory, and creates and loads a new state database from it.
pub(crate) fn prepare(store: &StateStore, meta: &SnapshotMeta, source: &SnapshotDir) -> io::Result<Prepared> {
    let snapshots = store.layout().snapshots();
    let snapshot_path = snapshots.join(position_name(meta.last_log_id.as_ref()));
    if source.path() != snapshot_path {
        let temporary = snapshots.join("installing.tmp");
        remove_if_present(&temporary)?;
        clone_database(source.path(), &temporary)?;
        remove_if_present(&snapshot_path)?;
        rename_to_final(&snapshots, &temporary, meta)?;
    }

    let path = store.next_database();
    remove_if_present(&path)?;
    clone_database(&snapshot_path, &path)?;
    let create_if_missing = false;
    let db = StateDb::open(&path, create_if_missing).map_err(io::Error::other)?;
    if db.applied()? != meta.last_log_id {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the snapshot is not at the position it was offered for",
        ));
    }
    let state = db.load()?;
    let rocks = db.db()?;
    let mut batch = WriteBatch::default();
    put_membership(rocks, &mut batch, &meta.last_membership)?;
    put_identity(rocks, &mut batch, store.identity())?;
    put_digest(rocks, &mut batch, &state.digest())?;
    rocks.write(batch).map_err(to_io)?;
    rocks.flush_wal(true).map_err(to_io)?;
    let image = Image { state, applied: meta.last_log_id, membership: meta.last_membership.clone() };
    Ok(Prepared { db, image, snapshot_path })
}

/// Switches to a prepared database. The caller must hold the guard from [`StateStore::lock_for_writing`].
pub(crate) fn activate(
    store: &StateStore,
    meta: &SnapshotMeta,
    db: StateDb,
    image: Image,
    snapshot_path: PathBuf,
) -> io::Result<()> {
    // The caller may have replayed log entries into this database, to rebuild the state.
    // Sync them before the log may be purged.
    db.db()?.flush_wal(true).map_err(to_io)?;
    sync_point::reached();
    sync_tree(db.path())?;
    let name = db.path().file_name().unwrap_or_default();
    replace_file(&store.layout().active(), name.as_encoded_bytes())?;
    sync_point::reached();
    store.switch(db, image);
    sync_point::reached();
    set_current(store, meta.clone(), snapshot_path);
    Ok(())
}

/// Creates a temporary snapshot of the current state, for a peer or a backup. It is deleted when its last reader is done.
pub(crate) fn export(store: &StateStore) -> io::Result<(SnapshotMeta, Arc<SnapshotDir>)> {
    let number = EXPORTS.fetch_add(1, Ordering::Relaxed);
    // The prefix `incoming-` makes the store clean up the directory if a crash leaves it behind.
    let path = store.layout().state().join(format!("incoming-export-{number}"));
    remove_if_present(&path)?;
    let db = store.db();
    Checkpoint::new(db.db()?).and_then(|checkpoint| checkpoint.create_checkpoint(&path)).map_err(to_io)?;
    let exported = Arc::new(SnapshotDir::temporary(path));
    Ok((read_meta(exported.path())?, exported))
}

/// Copies a database that is not being written. Table files are immutable, so they are hard-linked where possible.
pub(crate) fn clone_database(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in fs::read_dir(from)? {
        let source = file?.path();
        let Some(name) = source.file_name() else { continue };
        let target = to.join(name);
        if name == "LOCK" || name == "LOG" {
            continue;
        }
        let immutable = source.extension().is_some_and(|extension| extension == "sst");
        if !(immutable && fs::hard_link(&source, &target).is_ok()) {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}

/// Syncs every file of a flat directory and the directory itself.
pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        if path.is_file() {
            fs::File::open(path)?.sync_all()?;
        }
    }
    sync_dir(dir)
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
