//! Records what a setup does to the files of a tree, so that those edits are left out of what the session delivers.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use stratavore_checkpoint::BeforeSetup;

/// Has a [`BeforeSetup`], from the beginning of a setup until its edits are recorded. The process that records them may be another one.
const BEFORE_FILE: &str = ".git/stratavore/before-setup.json";

/// Call it before a setup runs, or before its stored result is copied into `tree`. An earlier call that no [`record`] has followed stands.
pub(crate) fn begin(tree: &Path) -> io::Result<()> {
    let file = tree.join(BEFORE_FILE);
    if file.exists() || !tree.join(".git").is_dir() {
        return Ok(());
    }
    let before = BeforeSetup::read(tree).map_err(io::Error::other)?;
    let new = file.with_extension("new");
    fs::create_dir_all(file.with_file_name(""))?;
    fs::write(&new, serde_json::to_vec(&before)?)?;
    fs::rename(new, file)
}

/// Records what has changed since [`begin`], and returns those files.
pub(crate) fn record(tree: &Path) -> io::Result<Vec<PathBuf>> {
    let file = tree.join(BEFORE_FILE);
    if !file.exists() {
        return Ok(Vec::new());
    }
    let record = || {
        let before: BeforeSetup = serde_json::from_slice(&fs::read(&file)?)?;
        before.record_edits(tree).map_err(io::Error::other)
    };
    let edited = record();
    // Also after an error, or the session's work would later be taken for the setup's.
    fs::remove_file(&file)?;
    edited
}
