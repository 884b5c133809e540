//! The paths in the data directory of a Raft node, and helpers that make changes to files durable.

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

    /// The directory of the database that holds the Raft log.
    pub(crate) fn log_dir(&self) -> PathBuf {
        self.root.join("raft-log")
    }

    /// The directory for the replicated state. It holds the state databases, of which one is in use at a time, as well as the
    /// snapshots and [`Self::pointer_file`].
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.root.join("state")
    }

    /// A text file that names the state database in use. It is updated atomically, by renaming a new file over it.
    pub(crate) fn pointer_file(&self) -> PathBuf {
        self.state_dir().join("ACTIVE")
    }

    pub(crate) fn snapshots_dir(&self) -> PathBuf {
        self.state_dir().join("snapshots")
    }

    /// A file that records how far the Raft log has been synced to disk, so that the node notices if log entries go missing.
    pub(crate) fn high_water_mark_file(&self) -> PathBuf {
        self.root.join("high-water-mark")
    }

    /// A marker file that exists while `stratavored recover` is rewriting the data directory.
    pub(crate) fn recovery_marker(&self) -> PathBuf {
        self.root.join("recovering")
    }

    /// A file that occupies disk space, and is deleted to make room when the disk is full.
    pub(crate) fn disk_reserve_file(&self) -> PathBuf {
        self.root.join("reserve")
    }
}

/// Syncs a directory. A file's creation, renaming or removal is durable only after this.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Writes `content` to `path` atomically: a crash leaves either the old file or the new one, never a partial file.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let parent = path.parent().unwrap_or_else(|| Path::new("."));
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let mut file = File::create(&temporary)?;
    io::Write::write_all(&mut file, content)?;
    // Crash tests can abort the process at each `sync_point` call. Outside those tests the calls do nothing.
    sync_point::reached();
    file.sync_all()?;
    sync_point::reached();
    fs::rename(&temporary, path)?;
    sync_point::reached();
    sync_dir(parent)
}
