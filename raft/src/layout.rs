//! The layout of a node's data directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::log::sync_point;

/// Paths below one data directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { root: data_dir.to_path_buf() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The database of the Raft log.
    pub(crate) fn log(&self) -> PathBuf {
        self.root.join("raft-log")
    }

    /// The directory that holds the databases of the replicated state, the snapshots and the pointer to the database in use.
    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    /// A text file with the name of the state database in use; replaced by rename.
    pub(crate) fn active(&self) -> PathBuf {
        self.state().join("ACTIVE")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.state().join("snapshots")
    }

    /// The high-water mark: a file that records how far the log has been synced, so that a loss of entries is noticed.
    pub(crate) fn mark(&self) -> PathBuf {
        self.root.join("high-water-mark")
    }

    /// A marker file that exists while a forced recovery is in progress.
    pub(crate) fn recovering(&self) -> PathBuf {
        self.root.join("recovering")
    }

    /// A file that occupies disk space, and is deleted to make room when the disk is full.
    pub(crate) fn reserve(&self) -> PathBuf {
        self.root.join("reserve")
    }
}

/// Syncs a directory. A file's creation, renaming or removal is durable only after this.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Replaces `path` by `content` so that a crash leaves the old or the new file, never a partial one.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let parent = path.parent().unwrap_or_else(|| Path::new("."));
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let mut file = File::create(&temporary)?;
    io::Write::write_all(&mut file, content)?;
    // A sync point is a place where crash tests abort the process. Outside tests it does nothing.
    sync_point::reached();
    file.sync_all()?;
    sync_point::reached();
    fs::rename(&temporary, path)?;
    sync_point::reached();
    sync_dir(parent)
}
