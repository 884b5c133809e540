//! Keeps the trials of a base on its host, so that further rounds and tasks need not repeat them. Losing one only costs time.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_journal::names;
use stratavore_settings::write::replace_private;

use crate::sessions::core::evidence::Attempt;

const DIRECTORY: &str = "base-results";
/// A test can also depend on the date, or on a server.
const LIFETIME: Duration = Duration::from_hours(24);

#[derive(Debug)]
pub(super) struct BaseResult(PathBuf);

fn is_current(file: &Path) -> bool {
    let written = file.metadata().and_then(|found| found.modified());
    written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < LIFETIME))
}

impl BaseResult {
    pub(super) fn new(data_dir: &Path, key: &serde_json::Value) -> Self {
        Self(data_dir.join(DIRECTORY).join(names::with_content_hash("", key.to_string().as_bytes())))
    }

    pub(super) fn read(&self) -> Option<Vec<Attempt>> {
        is_current(&self.0).then(|| serde_json::from_slice(&fs::read(&self.0).ok()?).ok())?
    }

    /// Returns a lock if nobody has this result or is working on it.
    pub(super) fn claim(&self) -> Option<File> {
        fs::create_dir_all(self.0.with_file_name("")).ok()?;
        File::create(self.0.with_extension("lock"))
            .ok()
            .filter(|file| file.try_lock().is_ok() && !is_current(&self.0))
    }

    /// Does nothing unless this result exists, and the other does not.
    pub(super) fn move_to(&self, other: &Self) {
        if !is_current(&other.0) {
            fs::rename(&self.0, &other.0).ok();
        }
    }

    pub(super) fn forget(&self) {
        fs::remove_file(&self.0).ok();
    }

    pub(super) fn keep(&self, attempts: &[Attempt]) -> io::Result<()> {
        if self.read().is_some_and(|kept| kept.len() >= attempts.len()) {
            return Ok(());
        }
        let dir = self.0.with_file_name("");
        fs::create_dir_all(&dir)?;
        for outdated in dir.read_dir()?.flatten().map(|entry| entry.path()).filter(|file| !is_current(file)) {
            fs::remove_file(outdated).ok();
        }
        replace_private(&self.0, &serde_json::to_vec(attempts)?)
    }
}
