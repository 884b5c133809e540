//! Keeps the login files within toolchains from a sandbox, also those that the host writes while it runs.
//!
//! A mount on a single file ends when the host replaces that file, and cannot hide one that does not exist yet. So the sandbox gets a
//! copy of each directory in which a login can appear. The programs and other directories in it are mounted into the copy.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use super::installation::entries_of;
use crate::isolation::bubblewrap::Mount;
use crate::isolation::sandbox::create_dir_with_mode;

/// Copying a smaller file is cheaper than mounting it.
const COPIED_BYTES_MAX: u64 = 64 << 10;
/// bubblewrap takes 9,000 arguments, and a mount needs five.
const MOUNTS_MAX: usize = 1600;

/// Paths of the host, without links.
#[derive(Debug, Default)]
pub(super) struct Covers {
    /// The directories that are copied.
    pub(super) dirs: BTreeSet<PathBuf>,
    /// The files that are empty in those copies.
    pub(super) logins: BTreeSet<PathBuf>,
}

/// A program is not, since the copies can lie on a file system that runs none.
fn is_copied(file: &Metadata) -> bool {
    file.is_file() && file.len() <= COPIED_BYTES_MAX && file.mode() & 0o115 == 0o004
}

impl Covers {
    /// Makes the copies below the new directory `copies`, and returns what to mount in place of `parts`.
    pub(super) fn apply(&self, parts: &[Mount], copies: &Path) -> io::Result<Vec<Mount>> {
        let mut mounts = Vec::new();
        for part in parts {
            if !self.dirs.contains(&part.from) {
                mounts.push(part.clone());
            }
            for dir in &self.dirs {
                let Ok(relative) = dir.strip_prefix(&part.from) else { continue };
                if *dir == part.from || !dir.parent().is_some_and(|parent| self.dirs.contains(parent)) {
                    let copy = copies.join(mounts.len().to_string());
                    let place = PathBuf::from_iter(part.to.iter().chain(relative));
                    mounts.push(Mount::read_only(&copy, &place));
                    self.copy_dir(dir, &copy, &place, &mut mounts)?;
                }
            }
        }
        if mounts.len() > MOUNTS_MAX {
            return Err(io::Error::other(
                "the host has too many toolchains to hide their login files; remove unused versions, or set agent.sandbox_toolchains to false",
            ));
        }
        Ok(mounts)
    }

    fn copy_dir(&self, dir: &Path, copy: &Path, place: &Path, mounts: &mut Vec<Mount>) -> io::Result<()> {
        // What is closed to the sandbox's user stays closed.
        create_dir_with_mode(copy, 0o700 | dir.metadata().map_or(0, |found| found.mode() & 0o055))?;
        for (name, path) in entries_of(dir) {
            // The host can have removed it meanwhile.
            let Ok(found) = path.symlink_metadata() else { continue };
            let entry = copy.join(&name);
            if found.is_symlink() {
                symlink(path.read_link()?, entry)?;
            } else if self.dirs.contains(&path) {
                self.copy_dir(&path, &entry, &place.join(name), mounts)?;
            } else if found.is_dir() {
                fs::create_dir(entry)?;
                mounts.push(Mount::read_only(path, place.join(name)));
            } else if self.logins.contains(&path) {
                // Maven refuses an empty file.
                fs::write(&entry, if name == "settings.xml" { "<settings/>\n" } else { "" })?;
                fs::set_permissions(entry, fs::Permissions::from_mode(0o644))?;
            } else if is_copied(&found) {
                fs::copy(path, entry)?;
            } else {
                fs::write(entry, "")?;
                mounts.push(Mount::read_only(path, place.join(name)));
            }
        }
        Ok(())
    }
}
