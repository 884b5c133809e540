//! The files and links with which a sandbox's home begins, as `/etc/skel` has them for a user. The warden describes them, and they
//! are made inside, where no link that a session has left leads out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::sandbox::SHOWN;
use super::toolchains::MOUNT_DIR;

pub(super) const FILE: &str = "skeleton.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Entry {
    Link(PathBuf),
    File { text: String, mode: u32 },
}

/// By paths in the home.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Skeleton(pub(super) BTreeMap<PathBuf, Entry>);

impl Entry {
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::File { text: text.into(), mode: 0o644 }
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Link(target) => symlink(target, path),
            Self::File { text, mode } => {
                let mut file = File::options().write(true).create_new(true).mode(*mode).open(path)?;
                // The next start would take half a file for the session's own version.
                file.write_all(text.as_bytes()).inspect_err(|_| drop(fs::remove_file(path)))
            }
        }
    }

    fn is_at(&self, path: &Path) -> bool {
        match self {
            Self::Link(target) => path.read_link().is_ok_and(|found| found == *target),
            Self::File { text, .. } => {
                path.is_file() && fs::read(path).is_ok_and(|found| found == text.as_bytes())
            }
        }
    }
}

impl Skeleton {
    /// Call this inside. It is empty under the warden of an earlier release.
    pub(super) fn load() -> Self {
        let json = fs::read(Path::new(SHOWN).join(FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Makes what is missing, and replaces nothing of the session's. It goes on after an error, and returns the first.
    pub(super) fn create(&self, home: &Path) -> io::Result<()> {
        for dir in BTreeSet::from_iter(self.0.keys().filter_map(|path| path.parent())) {
            fs::create_dir_all(home.join(dir)).ok();
            // The host can have lost a toolchain since the last start.
            for path in home.join(dir).read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
                if path.read_link().is_ok_and(|target| target.starts_with(MOUNT_DIR)) && !path.exists() {
                    fs::remove_file(path).ok();
                }
            }
        }
        let errors = self.0.iter().filter_map(|(path, entry)| entry.create(&home.join(path)).err());
        errors
            .filter(|error| error.kind() != io::ErrorKind::AlreadyExists)
            .reduce(|first, _| first)
            .map_or(Ok(()), Err)
    }

    /// Removes the entries that are still as they were made, and the directories that this leaves empty.
    pub(super) fn remove_unchanged(&self, home: &Path) -> io::Result<()> {
        for (path, _) in self.0.iter().filter(|(path, entry)| entry.is_at(&home.join(path))) {
            fs::remove_file(home.join(path))?;
            let mut dirs = path.ancestors().skip(1).filter(|dir| dir.parent().is_some());
            dirs.try_for_each(|dir| fs::remove_dir(home.join(dir))).ok();
        }
        Ok(())
    }
}
