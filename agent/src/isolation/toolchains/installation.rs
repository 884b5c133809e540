//! Finds a version manager's directory on the host, and says how it appears inside.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::covers::Covers;
use super::managers::{Manager, SETTINGS};
use super::{Host, MOUNT_DIR};
use crate::isolation::bubblewrap::Mount;
use crate::isolation::sandbox::HOME;
use crate::isolation::skeleton::Entry;

/// A smaller text is copied, because managers rewrite such files, like shims and aliases, in place.
const COPIED_BYTES_MAX: u64 = 2048;

#[derive(Debug)]
pub(super) struct Installation {
    pub(super) manager: &'static Manager,
    /// As the host agent's environment spells it.
    written_dir: PathBuf,
    /// Without links.
    dir: PathBuf,
    /// Of the person who has installed it.
    home: PathBuf,
}

/// The names and paths. No manager makes a name that is not UTF-8.
pub(super) fn entries_of(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

pub(super) fn is_readable_by_all(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| found.mode() & 0o004 != 0)
}

fn expand(dir: &Path, pattern: &str) -> Vec<PathBuf> {
    pattern.split('/').fold(vec![dir.to_owned()], |dirs, name| match name {
        "*" => dirs.iter().flat_map(|dir| entries_of(dir)).map(|(_, path)| path).collect(),
        _ => dirs.iter().map(|dir| dir.join(name)).collect(),
    })
}

/// The nearest comes first.
fn parents(pattern: &str) -> impl Iterator<Item = &str> {
    pattern.rmatch_indices('/').map(move |(at, _)| &pattern[..at])
}

/// The home in which an entry of `PATH` such as `/home/ci/.cargo/bin` lies. A service's own home can be another.
fn home_of(entry: &Path) -> Option<&Path> {
    entry
        .ancestors()
        .find(|dir| dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")))?
        .parent()
}

impl Installation {
    pub(super) fn find(manager: &'static Manager, host: &Host) -> Option<Self> {
        let program = manager.program.and_then(|name| host.find_program(name));
        let named = host.variables.get(manager.variable).map(|dir| (PathBuf::from(dir), host.home.as_path()));
        let homes =
            program.iter().chain(&host.path).filter_map(|entry| home_of(entry)).chain([host.home.as_path()]);
        let mut candidates = named.into_iter().chain(homes.map(|home| (home.join(manager.dir), home)));
        candidates.find_map(|(written_dir, home)| {
            let dir = written_dir
                .canonicalize()
                .ok()
                .filter(|dir| written_dir.is_absolute() && !home.starts_with(dir))?;
            let this = Self { manager, written_dir, dir, home: home.into() };
            (program.is_some() || host.path.iter().any(|entry| this.path_inside(entry).is_some()))
                .then_some(this)
        })
    }

    pub(super) fn spellings(&self) -> [&Path; 2] {
        [&self.written_dir, &self.dir]
    }

    /// Where the session finds a path of the host, if that belongs to this manager. fnm puts a link on `PATH`.
    pub(super) fn path_inside(&self, path: &Path) -> Option<PathBuf> {
        let relative = match path.strip_prefix(&self.written_dir) {
            Ok(relative) => relative.to_owned(),
            Err(_) => path.canonicalize().ok()?.strip_prefix(&self.dir).ok()?.to_owned(),
        };
        let is_shown = relative.parent().is_none()
            || self.manager.parts.iter().any(|(part, _)| relative.starts_with(part));
        is_shown.then(|| Path::new(HOME).join(self.manager.dir).join(relative))
    }

    /// Each part that exists, with its name and levels.
    fn parts(&self) -> impl Iterator<Item = (Mount, &'static str, usize)> {
        self.manager.parts.iter().filter_map(|(name, levels)| {
            let place = Path::new(MOUNT_DIR).join(self.manager.name).join(name);
            Some((Mount::read_only(self.dir.join(name).canonicalize().ok()?, place), *name, *levels))
        })
    }

    pub(super) fn mounts(&self) -> impl Iterator<Item = Mount> {
        self.parts().map(|(mount, ..)| mount)
    }

    /// Adds the files of [`SETTINGS`] as they are now, and the directories in which one, or a new version with one, can appear.
    pub(super) fn add_covers(&self, covers: &mut Covers) {
        let mut dirs = vec![self.dir.clone()];
        for pattern in self.manager.installations {
            dirs.extend(parents(pattern).flat_map(|parent| expand(&self.dir, parent)));
            for dir in expand(&self.dir, pattern) {
                for setting in SETTINGS {
                    // Two levels outlast an update of npm, and leave out `lib`, which can have thousands of entries.
                    dirs.extend(parents(setting).take(2).map(|parent| dir.join(parent)));
                    for file in expand(&dir, setting).iter().filter_map(|file| file.canonicalize().ok()) {
                        dirs.extend(file.parent().map(Path::to_path_buf));
                        covers.logins.insert(file);
                    }
                }
                dirs.push(dir);
            }
        }
        covers.dirs.extend(dirs.iter().filter(|dir| dir.is_dir()).filter_map(|dir| dir.canonicalize().ok()));
    }

    /// The manager's directory in the session's home.
    pub(super) fn skeleton(&self) -> BTreeMap<PathBuf, Entry> {
        let mut covers = Covers::default();
        self.add_covers(&mut covers);
        let mut entries = BTreeMap::new();
        let mut unvisited = Vec::from_iter(
            self.parts().map(|(mount, name, levels)| (mount, Path::new(self.manager.dir).join(name), levels)),
        );
        while let Some((Mount { from, to, .. }, place, levels)) = unvisited.pop() {
            let Some(found) = from.symlink_metadata().ok().filter(|_| !covers.logins.contains(&from)) else {
                continue;
            };
            if found.is_dir() && levels > 0 {
                // Such a file is the lock of a `rehash` that is under way.
                let below = entries_of(&from).filter(|(name, _)| !name.ends_with("env-shim"));
                unvisited.extend(below.map(|(name, path)| {
                    (Mount::read_only(path, to.join(&name)), place.join(name), levels - 1)
                }));
                continue;
            }
            let is_copied = found.is_file() && found.len() <= COPIED_BYTES_MAX;
            let entry = match is_copied.then(|| std::fs::read_to_string(&from)) {
                Some(Ok(text)) => Entry::File { text, mode: found.mode() & 0o755 },
                _ => Entry::Link(
                    from.read_link().ok().filter(|target| target.to_str().is_some()).unwrap_or(to),
                ),
            };
            entries.insert(place, entry);
        }
        let choice =
            self.manager.default_versions.and_then(|versions| versions.extract(&self.dir, &self.home));
        entries.extend(choice.map(|(file, text)| (file, Entry::text(text))));
        entries
    }
}
