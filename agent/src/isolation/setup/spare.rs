//! A *spare* is a copy of an environment's layers that the host agent makes ahead. The next session takes it by renaming, and so has
//! ordinary directories at once. An overlay would save the space, but cannot be removed, and its directories cannot be renamed.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use stratavore_settings::clock::unix_ms;
use stratavore_settings::remove::force_remove_dir;

use super::cache::{About, Cache, Entry};
use crate::isolation::workspace_dir;

const READY: &str = "spare";
const UNFINISHED: &str = "spare.new";
/// Its name in a session's `/workspace`, until the delivery has emptied it.
pub(super) const CLAIMED: &str = ".stratavore-spare";
const UNUSED_MS_MAX: u64 = 4 * 24 * 60 * 60 * 1000;

impl Cache {
    /// Without a spare, the session copies the layers itself.
    pub(super) fn claim_spare(&self, id: &str, files: &Path) {
        fs::rename(self.dir_of(id).join(READY), workspace_dir::path(files).join(CLAIMED)).ok();
    }

    /// Makes and removes spares. Together they take at most a quarter of the `free_bytes` that the disk would have without them. This blocks.
    pub(crate) fn keep_spares(&self, free_bytes: u64) -> io::Result<()> {
        let entries = self.list();
        let has_spare = |about: &About| self.dir_of(&about.id).join(READY).exists();
        let sum = |sum: u64, entry: &Entry| sum.saturating_add(entry.about.bytes);
        let free_bytes = entries.iter().filter(|entry| has_spare(&entry.about)).fold(free_bytes, sum);
        let mut room = self.bounds.bytes.saturating_sub(entries.iter().fold(0, sum)).min(free_bytes / 4);
        let mut outcome = Ok(());
        for Entry { about, is_retired, used_ms, .. } in
            entries.iter().filter(|entry| !entry.about.layers.is_empty())
        {
            let is_wanted =
                !is_retired && about.bytes <= room && unix_ms().saturating_sub(*used_ms) < UNUSED_MS_MAX;
            room -= if is_wanted { about.bytes } else { 0 };
            let dir = self.dir_of(&about.id);
            // No session may claim half of one.
            if !is_wanted {
                fs::rename(dir.join(READY), dir.join(UNFINISHED)).ok();
            }
            let result = if is_wanted && !has_spare(about) {
                make(&dir, about)
            } else {
                force_remove_dir(&dir.join(UNFINISHED))
            };
            outcome = outcome.and(result);
        }
        outcome
    }
}

/// Nothing writes to an environment, its layers are real directories, and `cp -a` follows no link. So this needs no sandbox.
fn make(dir: &Path, about: &About) -> io::Result<()> {
    // Keeps the environment from being removed meanwhile.
    let lock = File::open(dir)?;
    lock.lock()?;
    let new = dir.join(UNFINISHED);
    force_remove_dir(&new)?;
    fs::create_dir(&new)?;
    let mut copy = Command::new("nice");
    copy.args(["cp", "-a", "--reflink=auto", "--parents", "--"])
        .args(&about.layers)
        .arg(format!("../{UNFINISHED}"));
    // A copy that outlives the host agent keeps the lock.
    let output = copy.current_dir(dir.join("files")).stdin(lock.try_clone()?).output()?;
    if !output.status.success() {
        force_remove_dir(&new)?;
        return Err(io::Error::other(format!("{:.500}", String::from_utf8_lossy(&output.stderr))));
    }
    let owner = rustix::fs::stat(dir.join("files"))?;
    std::os::unix::fs::lchown(&new, Some(owner.st_uid), Some(owner.st_gid))?;
    rustix::fs::syncfs(&lock)?;
    fs::rename(new, dir.join(READY))
}
