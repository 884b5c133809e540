//! The environments of a host. The host agent and all wardens use them, under file locks.
//!
//! ```text
//! environments/ID/
//!     files/        `tree/`, `home/` and `workspace/`, which never change after the build
//!     files.docker/ the store of its Docker engine
//!     spare/        see `spare`
//!     about.json    written last; each session that has the environment has a hard link to it
//!     cleared       no further session gets it
//! environments/KEY.lock
//! ```

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use stratavore_settings::clock::unix_ms;
use stratavore_settings::remove::force_remove_dir;

use crate::isolation::runtime::Runtime;
use crate::machine::disk::Disk;

const ABOUT_FILE: &str = "about.json";
const CLEARED_FILE: &str = "cleared";
/// After this, the download that a provisional environment lacks is tried again.
const PROVISIONAL_AGE: Duration = Duration::from_mins(30);

/// The host's settings for environments.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Bounds {
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct About {
    pub(crate) id: String,
    /// A hash of all that decides what the build makes.
    pub(super) key: String,
    pub(crate) project: String,
    /// See [`super::Recipe::person`].
    pub(crate) person: String,
    pub(crate) inputs: String,
    pub(crate) image: String,
    pub(crate) setup: String,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) build_ms: u64,
    pub(crate) created_ms: u64,
    pub(super) layers: Vec<String>,
    /// The targets that the list kept the build from reaching.
    pub(super) refused_hosts: Vec<String>,
    /// The runtime that has the image which the build has left.
    pub(super) committed_with: Option<Runtime>,
    /// Why the files were not kept. Each session then runs the setup by itself.
    pub(crate) refusal: Option<String>,
    /// It was not built for a trial, whose files a model has just written.
    pub(super) shares_downloads: bool,
    /// Set if it was built for a proof of `init`: a hash of the project, the person, the system and the secrets.
    pub(super) proof_key: Option<String>,
    /// It has another language version, because a download failed.
    pub(super) is_provisional: bool,
    /// See [`super::installations`].
    pub(crate) is_installation: bool,
}

impl About {
    pub(crate) fn remove_image(&self) {
        self.committed_with
            .iter()
            .for_each(|runtime| drop(runtime.command(&["rmi", &self.own_image()]).output()));
    }

    pub(super) fn own_image(&self) -> String {
        format!("localhost/stratavore/environment:{}", self.id)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Entry {
    pub(crate) about: About,
    pub(crate) sessions: u64,
    pub(crate) used_ms: u64,
    /// It was cleared, or is too old.
    pub(crate) is_retired: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Cache {
    dir: PathBuf,
    pub(super) bounds: Bounds,
}

impl Cache {
    pub(crate) fn new(data_dir: &Path, bounds: Bounds) -> Self {
        Self { dir: data_dir.join("environments"), bounds }
    }

    pub(super) fn dir_of(&self, id: &str) -> PathBuf {
        self.dir.join(id)
    }

    /// Held for a moment, so that nothing is removed between being found and being used.
    fn lock(&self) -> io::Result<File> {
        fs::create_dir_all(&self.dir)?;
        File::open(&self.dir).and_then(|dir| dir.lock().map(|()| dir))
    }

    /// Whoever builds `key` for `person` locks this file, and leaves the cause of a failure in it.
    pub(super) fn turn_file(&self, key: &str, person: &str) -> io::Result<File> {
        let name = stratavore_journal::names::with_content_hash(key, person.as_bytes()) + ".lock";
        let _lock = self.lock()?;
        let file = File::options().create(true).read(true).append(true).open(self.dir.join(name))?;
        file.set_modified(SystemTime::now()).map(|()| file)
    }

    pub(super) fn read(&self, id: &str) -> Option<Entry> {
        let file = self.dir_of(id).join(ABOUT_FILE);
        let (about, found): (About, _) =
            (serde_json::from_slice(&fs::read(&file).ok()?).ok()?, file.metadata().ok()?);
        let age = Duration::from_millis(unix_ms().saturating_sub(about.created_ms));
        let is_old = age > self.bounds.age || (about.is_provisional && age > PROVISIONAL_AGE);
        Some(Entry {
            sessions: found.nlink().saturating_sub(1),
            used_ms: found.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?,
            is_retired: is_old || file.with_file_name(CLEARED_FILE).exists(),
            about,
        })
    }

    fn names(&self) -> impl Iterator<Item = String> {
        self.dir
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// The one that was used last comes first.
    pub(crate) fn list(&self) -> Vec<Entry> {
        let mut all = Vec::from_iter(self.names().filter_map(|id| self.read(&id)));
        all.sort_by_key(|entry| std::cmp::Reverse(entry.used_ms));
        all
    }

    /// The environments that may serve `person` (rule X7). The newest of the base branch comes first.
    pub(super) fn candidates(&self, key: &str, person: &str) -> Vec<About> {
        let serves = |Entry { about, is_retired, .. }: &Entry| {
            !is_retired && about.key == key && ["", person].contains(&about.person.as_str())
        };
        let mut found = Vec::from_iter(self.list().into_iter().filter(serves).map(|entry| entry.about));
        if let Some(at) = found.iter().position(|about| about.person.is_empty()) {
            found[..=at].rotate_right(1);
        }
        found
    }

    /// What the same person's other proofs have left, if `new` is built for a proof. The newest comes first.
    pub(super) fn earlier_proofs(&self, new: &About) -> impl Iterator<Item = About> {
        let usable = self.list().into_iter().filter(|entry| !entry.is_retired).map(|entry| entry.about);
        usable
            .filter(|about| new.proof_key.is_some() && about.proof_key == new.proof_key && about.id != new.id)
    }

    /// Keeps an environment for as long as `pin` exists. Returns false if it has just been removed.
    pub(super) fn take(&self, id: &str, pin: &Path) -> io::Result<bool> {
        let _lock = self.lock()?;
        self.read(id).map_or(Ok(false), |_| self.pin(id, pin).map(|()| true))
    }

    /// A copy of the data directory has lost its hard links, so each start makes its own again.
    pub(super) fn pin(&self, id: &str, pin: &Path) -> io::Result<()> {
        let (about, new) =
            (self.dir_of(id).join(ABOUT_FILE), pin.with_extension(uuid::Uuid::new_v4().to_string()));
        fs::hard_link(&about, &new)?;
        let renamed = fs::rename(&new, pin);
        // A rename between two links of one file does nothing.
        fs::remove_file(new).ok();
        renamed.and_then(|()| File::open(about)?.set_modified(SystemTime::now()))
    }

    /// Makes the directory for a build. Unless it is kept, it is debris once the returned lock is gone.
    pub(super) fn begin(&self) -> io::Result<(String, File)> {
        let (_lock, id) = (self.lock()?, uuid::Uuid::new_v4().simple().to_string()[..12].to_owned());
        fs::create_dir(self.dir_of(&id))?;
        File::open(self.dir_of(&id)).and_then(|dir| dir.lock().map(|()| (id, dir)))
    }

    pub(super) fn keep(&self, about: &About, pin: &Path) -> io::Result<()> {
        // After a power cut, every later session would get empty files.
        rustix::fs::syncfs(File::open(&self.dir)?)?;
        let _lock = self.lock()?;
        stratavore_settings::write::replace_private(
            &self.dir_of(&about.id).join(ABOUT_FILE),
            &serde_json::to_vec(about)?,
        )?;
        // This one has taken over their downloads.
        self.earlier_proofs(about)
            .filter(|old| old.refusal.is_some())
            .try_for_each(|old| self.clear(&old.id))?;
        self.pin(&about.id, pin)
    }

    pub(crate) fn clear(&self, id: &str) -> io::Result<()> {
        fs::write(self.dir_of(id).join(CLEARED_FILE), "")
    }

    /// Removes debris, and the unused environments that are retired, beyond the bound or in the way on a full disk.
    pub(crate) fn trim(&self) {
        let Some(Ok(lock)) = self.dir.exists().then(|| self.lock()) else { return };
        let unwanted = choose_unwanted(
            self.list(),
            self.bounds.bytes,
            Disk::new(self.dir.parent().unwrap_or(&self.dir)).bytes_to_evict(),
        );
        unwanted.iter().for_each(|about| drop(fs::remove_file(self.dir_of(&about.id).join(ABOUT_FILE))));
        let mut debris = Vec::new();
        for path in
            self.names().map(|name| self.dir.join(name)).filter(|path| !path.join(ABOUT_FILE).exists())
        {
            let Some(file) = File::open(&path).ok().filter(|file| file.try_lock().is_ok()) else { continue };
            let is_old = |at: SystemTime| at.elapsed().is_ok_and(|age| age > Duration::from_hours(1));
            if path.is_dir() {
                debris.push((path, file));
            } else if file.metadata().and_then(|found| found.modified()).is_ok_and(is_old) {
                fs::remove_file(path).ok();
            }
        }
        drop(lock);
        debris.iter().for_each(|(dir, _)| drop(force_remove_dir(dir)));
        unwanted.iter().for_each(About::remove_image);
    }
}

/// `entries` are in the order of [`Cache::list`].
fn choose_unwanted(mut entries: Vec<Entry>, bytes_max: u64, bytes_to_free: u64) -> Vec<About> {
    let total = entries.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.about.bytes));
    let mut surplus = total.saturating_sub(bytes_max).max(bytes_to_free);
    entries.sort_by_key(|entry| entry.is_retired);
    let unused = entries.into_iter().rev().filter(|entry| entry.sessions == 0);
    let goes = |entry: &Entry| {
        let goes = entry.is_retired || surplus > 0;
        surplus = surplus.saturating_sub(entry.about.bytes);
        goes
    };
    unused.take_while(goes).map(|entry| entry.about).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retired_go_first_then_the_least_recently_used_and_never_one_in_use() {
        let entries = [("new", 0, false), ("cleared", 0, true), ("old", 0, false), ("in use", 1, true)].map(
            |(id, sessions, is_retired)| Entry {
                about: About { id: id.into(), bytes: 10, ..About::default() },
                sessions,
                is_retired,
                used_ms: 0,
            },
        );
        let ids = |max, to_free| {
            Vec::from_iter(choose_unwanted(entries.to_vec(), max, to_free).into_iter().map(|about| about.id))
        };
        assert_eq!(ids(100, 0), ["cleared"]);
        assert_eq!(ids(25, 0), ["cleared", "old"]);
        assert_eq!(ids(100, 1000), ["cleared", "old", "new"]);
    }
}
