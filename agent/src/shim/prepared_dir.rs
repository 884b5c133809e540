//! Prepares a directory for a runner in advance, so that the runner starts sooner. Before the command starts, several files must
//! exist for its shim. This module creates them, empty. Creating a file can block for milliseconds on the file system's journal,
//! whereas opening an existing file does not.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::exit::ExitFile;
use super::identity;
use super::log::{self, writer::LogWriter};

/// Creates the directory and its files. The shim and the host agent treat the result as unused, just like an empty directory.
///
/// # Errors
/// Fails on a file system error. The files that were already created are not removed.
pub fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)?;
    // Each of these calls creates a file as a side effect. The values that they return are not needed.
    super::open_lock(dir)?;
    identity::preallocate_file(dir)?;
    ExitFile::create(dir)?;
    LogWriter::open(&log::dir(dir), log::writer::Limits::default())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::exit;
    use crate::shim::identity::Identity;

    #[test]
    fn a_prepared_directory_counts_as_unused_and_can_be_locked_once() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("prepared");
        create(&dir).unwrap();
        assert!(exit::read(&dir).unwrap().is_none());
        assert!(Identity::read(&dir).unwrap().is_none());
        let lock = crate::shim::lock_unused_dir(&dir).unwrap();
        assert!(lock.is_some());
        assert!(crate::shim::lock_unused_dir(&dir).unwrap().is_none(), "the first lock is still held");
    }
}
