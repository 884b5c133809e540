//! Lock files. A lock is held as long as its file is open, so the kernel releases it no matter how the process ends.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

/// Locks the file at `path`, creating it if it is missing; `None` while another process holds the lock.
///
/// # Errors
/// File system errors.
pub(crate) fn take(path: &Path) -> io::Result<Option<File>> {
    let file = match open(path) {
        // The lock must be available on a read-only file system too, so that the runners can still be stopped.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => open_read_only(path)?,
        other => other?,
    };
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens the lock file without creating it. If it does not exist, the lock has never been taken, and its directory is opened instead.
fn open_read_only(path: &Path) -> io::Result<File> {
    match (File::open(path), path.parent()) {
        (Err(error), Some(dir)) if error.kind() == io::ErrorKind::NotFound => File::open(dir),
        (file, _) => file,
    }
}
