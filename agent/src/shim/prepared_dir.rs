//! Prepares a runner's directory before anything runs in it: every file that a shim would have to create before the command's first
//! instruction exists, empty. Each file created costs a wait for whatever the file system is committing, up to milliseconds; opening one
//! costs none.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::exit::Reserved;
use super::identity;
use super::log::{self, writer::LogWriter};

/// Creates it. To the shim and to adoption it means the same as an empty directory: nothing ever ran here.
///
/// # Errors
/// File system errors; files created up to then remain.
pub fn make(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)?;
    super::open_lock(dir)?;
    identity::reserve(dir)?;
    Reserved::create(dir)?;
    LogWriter::open(&log::dir(dir), log::writer::Limits::default())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::exit;
    use crate::shim::identity::Identity;

    #[test]
    fn a_blank_directory_says_that_nothing_ran_and_can_be_taken_once() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("blank");
        make(&dir).unwrap();
        assert!(exit::read(&dir).unwrap().is_none());
        assert!(Identity::read(&dir).unwrap().is_none());
        let lock = crate::shim::take(&dir).unwrap();
        assert!(lock.is_some());
        assert!(crate::shim::take(&dir).unwrap().is_none(), "held");
    }
}
