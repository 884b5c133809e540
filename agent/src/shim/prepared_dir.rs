//! Prepares a runner's directory ahead of its start. The *shim* is the process that owns the runner's terminal. Every file that it needs
//! before it starts the command is created here, empty. Creating a file can wait milliseconds for the file system's journal, whereas
//! opening an existing one does not.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::exit::ExitFile;
use super::identity;
use super::log::{self, writer::LogWriter};

/// Creates the directory and its files. The shim and the agent treat it like an empty directory: nothing has run in it.
///
/// # Errors
/// File system errors; files created up to then remain.
pub fn make(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)?;
    // These calls are made only for the files that they create.
    super::open_lock(dir)?;
    identity::reserve(dir)?;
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
        let dir = temp.path().join("blank");
        make(&dir).unwrap();
        assert!(exit::read(&dir).unwrap().is_none());
        assert!(Identity::read(&dir).unwrap().is_none());
        let lock = crate::shim::lock_unused_dir(&dir).unwrap();
        assert!(lock.is_some());
        assert!(crate::shim::lock_unused_dir(&dir).unwrap().is_none(), "held");
    }
}
