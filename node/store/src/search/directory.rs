//! The files of the search index, written with few syncs.
//!
//! tantivy syncs about fifteen times for each commit, and a busy node commits every second. The index can be derived from the
//! journals, so a crash may lose its newest commits: indexing resumes at the offsets that the remaining documents record. A crash must
//! not damage it, though, since building it again can mean reading the whole archive.
//!
//! So a commit writes its segments without a sync, and keeps the list of segments (`meta.json`) in memory. *Saving* syncs the segments
//! on that list, and then replaces the list on disk. The list on disk therefore names only synced files, and none of them is deleted
//! before a newer list is saved. Most segments are merged away before they are ever synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tantivy::directory::error::{DeleteError, LockError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, Directory, DirectoryLock, FileHandle, Lock, MmapDirectory, TerminatingWrite,
    WatchCallback, WatchHandle, WritePtr,
};

/// The list of segments.
const META: &str = "meta.json";
/// The list of the files that tantivy deletes once it no longer needs them.
const MANAGED: &str = ".managed.json";
/// The most commits that a crash can lose.
const UNSAVED_COMMITS_MAX: u32 = 60;

#[derive(Clone, Debug)]
pub(super) struct IndexDirectory {
    path: PathBuf,
    files: MmapDirectory,
    pending: Arc<Mutex<Pending>>,
}

#[derive(Debug, Default)]
struct Pending {
    /// The newest content of the two lists.
    lists: BTreeMap<PathBuf, Vec<u8>>,
    /// The content of [`META`] on disk.
    saved_meta: Vec<u8>,
    unsaved_commits: u32,
    /// Files that are completely written, but not synced.
    unsynced: BTreeSet<PathBuf>,
}

/// Whether the file belongs to a segment that `meta` lists. Its name begins with the segment's id, which the list has with hyphens.
fn is_listed(meta: &[u8], file: &Path) -> bool {
    let segment = file.to_str().and_then(|name| name.split('.').next());
    segment.is_some_and(|id| String::from_utf8_lossy(meta).replace('-', "").contains(id))
}

impl IndexDirectory {
    pub(super) fn open(path: &Path) -> tantivy::Result<Self> {
        let files = MmapDirectory::open(path)?;
        // A crash leaves files that the saved list lacks. They can hold lines of sessions that are deleted later (rule S3).
        let mut managed = Vec::new();
        for entry in fs::read_dir(path)? {
            managed.extend(entry?.file_name().into_string().ok().filter(|name| !name.starts_with('.')));
        }
        let saved_meta = match files.atomic_read(META.as_ref()) {
            Err(OpenReadError::FileDoesNotExist(_)) => Vec::new(),
            other => other?,
        };
        // A process that was killed may have replaced the list without syncing the directory.
        files.sync_directory()?;
        let lists = BTreeMap::from([(MANAGED.into(), serde_json::to_vec(&managed)?)]);
        let pending = Pending { lists, saved_meta, ..Pending::default() };
        Ok(Self { path: path.into(), files, pending: Arc::new(Mutex::new(pending)) })
    }

    /// Makes the newest commit durable.
    pub(super) fn save(&self) -> io::Result<()> {
        self.save_locked(&mut self.pending.lock())
    }

    fn save_locked(&self, pending: &mut Pending) -> io::Result<()> {
        let Some(meta) = pending.lists.get(Path::new(META)).filter(|_| pending.unsaved_commits > 0) else {
            return Ok(());
        };
        for file in pending.unsynced.iter().filter(|file| is_listed(meta, file)) {
            File::open(self.path.join(file))?.sync_data()?;
        }
        self.files.sync_directory()?;
        for (name, content) in &pending.lists {
            self.files.atomic_write(name, content)?;
        }
        self.files.sync_directory()?;
        pending.unsynced.retain(|file| !is_listed(meta, file));
        (pending.saved_meta, pending.unsaved_commits) = (meta.clone(), 0);
        Ok(())
    }
}

impl Directory for IndexDirectory {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        self.files.get_file_handle(path)
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        let mut pending = self.pending.lock();
        if is_listed(&pending.saved_meta, path) {
            self.save_locked(&mut pending)
                .map_err(|error| DeleteError::IoError { io_error: error.into(), filepath: path.into() })?;
        }
        pending.unsynced.remove(path);
        drop(pending);
        self.files.delete(path)
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        Ok(self.pending.lock().lists.contains_key(path) || self.files.exists(path)?)
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        // A commit that a crash has undone may have left a file of this name.
        let file = File::create(self.path.join(path))
            .map_err(|error| OpenWriteError::wrap_io_error(error, path.into()))?;
        Ok(BufWriter::new(Box::new(UnsyncedFile { file, name: path.into(), pending: self.pending.clone() })))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        let newest = self.pending.lock().lists.get(path).cloned();
        newest.map_or_else(|| self.files.atomic_read(path), Ok)
    }

    fn atomic_write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut pending = self.pending.lock();
        pending.lists.insert(path.into(), content.into());
        pending.unsaved_commits += u32::from(path == Path::new(META));
        if pending.unsaved_commits >= UNSAVED_COMMITS_MAX { self.save_locked(&mut pending) } else { Ok(()) }
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn acquire_lock(&self, lock: &Lock) -> Result<DirectoryLock, LockError> {
        self.files.acquire_lock(lock)
    }

    fn watch(&self, callback: WatchCallback) -> tantivy::Result<WatchHandle> {
        self.files.watch(callback)
    }
}

struct UnsyncedFile {
    file: File,
    name: PathBuf,
    pending: Arc<Mutex<Pending>>,
}

impl Write for UnsyncedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl TerminatingWrite for UnsyncedFile {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        self.pending.lock().unsynced.insert(self.name.clone());
        Ok(())
    }
}
