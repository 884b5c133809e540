//! Builds and installs snapshots of the replicated state. A snapshot is a directory with a RocksDB checkpoint of the state
//! database.
//!
//! To install a snapshot, the node copies it to a new state database, and then rewrites the pointer file `ACTIVE`, which names
//! the database in use.
//!
//! `sync_point::reached` marks the places where crash tests abort the process. Outside tests it does nothing.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rocksdb::WriteBatch;
use rocksdb::checkpoint::Checkpoint;

use crate::db::to_io_error;
use crate::layout::{Layout, replace_file, sync_dir};
use crate::log::sync_point;
use crate::state::db::{StateDb, put_digest, put_identity, put_membership, snapshot_dir_name};
use crate::state::store::{Image, StateStore};
use crate::types::SnapshotMeta;

/// A counter that gives each exported snapshot its own directory name.
static EXPORT_COUNT: AtomicU64 = AtomicU64::new(0);

/// The directory of a complete, read-only snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    delete_on_drop: AtomicBool,
}

impl SnapshotDir {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, delete_on_drop: AtomicBool::new(false) }
    }

    /// A received or exported snapshot, whose directory is deleted on drop.
    pub(crate) fn temporary(path: PathBuf) -> Self {
        Self { path, delete_on_drop: AtomicBool::new(true) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        // Whatever reads the snapshot, such as a transfer to a peer, holds this value in an `Arc`, so no reader is left by now.
        if self.delete_on_drop.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "an old snapshot was not removed");
        }
    }
}

/// Returns the newest finished snapshot, and deletes older and unfinished snapshots. Unreadable snapshots are left in place.
pub(crate) fn prune_and_find_newest_snapshot(
    layout: &Layout,
) -> io::Result<Option<(SnapshotMeta, Arc<SnapshotDir>)>> {
    fs::create_dir_all(layout.snapshots_dir())?;
    let mut newest: Option<(SnapshotMeta, PathBuf)> = None;
    let mut obsolete = Vec::new();
    for file in fs::read_dir(layout.snapshots_dir())? {
        let path = file?.path();
        // An unfinished snapshot has a name that ends in `.tmp`.
        let is_finished = path.extension().is_none();
        match is_finished.then(|| read_meta(&path)) {
            Some(Ok(meta))
                if newest.as_ref().is_none_or(|(other, _)| meta.last_log_id > other.last_log_id) =>
            {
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

/// Creates a durable checkpoint and makes it the current snapshot. Creating a checkpoint also flushes the state database to disk,
/// so it is then safe to purge the Raft log up to the snapshot's position.
pub(crate) fn build(store: &StateStore) -> io::Result<(SnapshotMeta, Arc<SnapshotDir>)> {
    let snapshots = store.layout().snapshots_dir();
    let temporary = snapshots.join("building.tmp");
    remove_if_present(&temporary)?;
    {
        let db = store.db();
        Checkpoint::new(db.db()?)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&temporary))
            .map_err(to_io_error)?;
    }
    sync_point::reached();
    let meta = read_meta(&temporary)?;
    let path = rename_to_final(&snapshots, &temporary, &meta)?;
    Ok((meta.clone(), set_current(store, meta, path)))
}

/// Syncs a complete snapshot directory, and gives it its final name, which is made from the snapshot's log position.
fn rename_to_final(snapshots: &Path, temporary: &Path, meta: &SnapshotMeta) -> io::Result<PathBuf> {
    let path = snapshots.join(snapshot_dir_name(meta.last_log_id.as_ref()));
    if path.exists() {
        // A snapshot at this position already exists, and its content is the same.
        fs::remove_dir_all(temporary)?;
        return Ok(path);
    }
    sync_point::reached();
    sync_dir_and_files(temporary)?;
    sync_point::reached();
    fs::rename(temporary, &path)?;
    sync_point::reached();
    sync_dir(snapshots)?;
    Ok(path)
}

/// Makes `path` the current snapshot. The previous one is deleted when its last reader is done.
fn set_current(store: &StateStore, meta: SnapshotMeta, path: PathBuf) -> Arc<SnapshotDir> {
    let mut current = store.lock_newest_snapshot();
    if let Some((_, dir)) = current.as_ref()
        && dir.path() == path
    {
        return dir.clone();
    }
    let dir = Arc::new(SnapshotDir::new(path));
    if let Some((_, old)) = current.replace((meta, dir.clone())) {
        old.delete_on_drop.store(true, Ordering::Relaxed);
    }
    dir
}

/// A state database that was made from a snapshot and is not in use yet.
pub(crate) struct PreparedDatabase {
    pub(crate) db: StateDb,
    /// The database's content (the state, its log position and the membership), loaded into memory.
    pub(crate) image: Image,
    /// The directory in which the snapshot itself is stored.
    pub(crate) snapshot_path: PathBuf,
}

/// Installs a snapshot that was received from a peer or is already on this node's disk. It creates a new state database from the
/// snapshot, and then switches the pointer file to that database. A crash leaves either the old state or the new one.
pub(crate) fn install(store: &StateStore, meta: &SnapshotMeta, source: &SnapshotDir) -> io::Result<()> {
    let PreparedDatabase { db, image, snapshot_path } = prepare(store, meta, source)?;
    let _write_guard = store.lock_for_writing();
    activate(store, meta, db, image, snapshot_path)
}

/// Stores the snapshot in this node's snapshot directory, and creates and loads a new state database from it.
pub(crate) fn prepare(
    store: &StateStore,
    meta: &SnapshotMeta,
    source: &SnapshotDir,
) -> io::Result<PreparedDatabase> {
    let snapshots = store.layout().snapshots_dir();
    let snapshot_path = snapshots.join(snapshot_dir_name(meta.last_log_id.as_ref()));
    if source.path() != snapshot_path {
        let temporary = snapshots.join("installing.tmp");
        remove_if_present(&temporary)?;
        copy_database(source.path(), &temporary)?;
        remove_if_present(&snapshot_path)?;
        rename_to_final(&snapshots, &temporary, meta)?;
    }

    let path = store.next_database_path();
    remove_if_present(&path)?;
    copy_database(&snapshot_path, &path)?;
    let create_if_missing = false;
    let db = StateDb::open(&path, create_if_missing).map_err(io::Error::other)?;
    if db.applied()? != meta.last_log_id {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the snapshot's log position differs from the position in its metadata",
        ));
    }
    let state = db.load()?;
    let rocks = db.db()?;
    // The copy might come from another node, so write this node's identity (its node id and cluster id) into it. Also write the
    // membership and a hash of the state (its digest).
    let mut batch = WriteBatch::default();
    put_membership(rocks, &mut batch, &meta.last_membership)?;
    put_identity(rocks, &mut batch, store.identity())?;
    put_digest(rocks, &mut batch, &state.digest())?;
    rocks.write(batch).map_err(to_io_error)?;
    rocks.flush_wal(true).map_err(to_io_error)?;
    let image = Image { state, applied: meta.last_log_id, membership: meta.last_membership.clone() };
    Ok(PreparedDatabase { db, image, snapshot_path })
}

/// Switches to a prepared database. The caller must hold the guard from [`StateStore::lock_for_writing`].
pub(crate) fn activate(
    store: &StateStore,
    meta: &SnapshotMeta,
    db: StateDb,
    image: Image,
    snapshot_path: PathBuf,
) -> io::Result<()> {
    // The caller might have replayed Raft log entries into this database. Sync those writes now, so that it is safe to purge the
    // entries from the log later.
    db.db()?.flush_wal(true).map_err(to_io_error)?;
    sync_point::reached();
    sync_dir_and_files(db.path())?;
    let name = db.path().file_name().unwrap_or_default();
    replace_file(&store.layout().pointer_file(), name.as_encoded_bytes())?;
    sync_point::reached();
    store.replace_state(db, image);
    sync_point::reached();
    set_current(store, meta.clone(), snapshot_path);
    Ok(())
}

/// Creates a temporary snapshot of the current state, for a peer or a backup. It is deleted when its last reader is done.
pub(crate) fn export(store: &StateStore) -> io::Result<(SnapshotMeta, Arc<SnapshotDir>)> {
    let number = EXPORT_COUNT.fetch_add(1, Ordering::Relaxed);
    // If a crash leaves this directory behind, `StateStore` deletes it when it is next opened, because the name starts with
    // `incoming-`.
    let path = store.layout().state_dir().join(format!("incoming-export-{number}"));
    remove_if_present(&path)?;
    let db = store.db();
    Checkpoint::new(db.db()?)
        .and_then(|checkpoint| checkpoint.create_checkpoint(&path))
        .map_err(to_io_error)?;
    let exported = Arc::new(SnapshotDir::temporary(path));
    Ok((read_meta(exported.path())?, exported))
}

/// Copies a database that is not being written. Table files are immutable, so they are hard-linked where possible.
pub(crate) fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in fs::read_dir(from)? {
        let source = file?.path();
        let Some(name) = source.file_name() else { continue };
        let target = to.join(name);
        // RocksDB's lock file and its diagnostic log are not part of the data.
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

/// Syncs the directory and the files that are directly in it.
pub(crate) fn sync_dir_and_files(dir: &Path) -> io::Result<()> {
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
