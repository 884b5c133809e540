//! Lock files. A lock is held as long as its file is open, so the kernel releases it no matter how the process ends.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

/// Locks the file at `path`, creating it if it is missing. Returns the open file, or `None` if another process holds the lock.
///
/// # Errors
/// Fails if the file cannot be opened, or cannot be locked for any other reason.
pub(crate) fn try_acquire(path: &Path) -> io::Result<Option<File>> {
    let file = match open_or_create(path) {
        // Locking must work on a read-only file system too. The host agent needs locks in order to stop the commands that it
        // has started, and it must be able to do so after a disk has become read-only.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => open_read_only(path)?,
        other => other?,
    };
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens the lock file on a read-only file system. A missing file cannot be created there, so the parent directory is opened
/// instead, to give the caller something to lock. (If the file is missing, no process holds its lock.)
fn open_read_only(path: &Path) -> io::Result<File> {
    match (File::open(path), path.parent()) {
        (Err(error), Some(dir)) if error.kind() == io::ErrorKind::NotFound => File::open(dir),
        (file, _) => file,
    }
}
