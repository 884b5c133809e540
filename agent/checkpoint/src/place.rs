//! Writes the files of a checkpoint to disk. Their paths come from another machine and are not trusted: every file is written
//! below one root directory, never through a symlink, and never into a `.git`.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::Progress;
use crate::error::{At, Error, Result, damaged};
use crate::git::{path, printable, text};
use crate::hash::report;
use crate::manifest::{DIRECTORY, LINK, TreeMetadata};
use crate::store::{Entry, Store};

pub(crate) fn is_allowed(name: &[u8]) -> bool {
    // Some file systems ignore these characters.
    let is_invisible = |c| matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    name.split(|byte| *byte == b'/').all(|part| {
        !matches!(part, b"" | b"." | b"..")
            && !part.eq_ignore_ascii_case(b".git")
            && (part.is_ascii() || !text(part).replace(is_invisible, "").eq_ignore_ascii_case(".git"))
    })
}

/// The ancestor directories of a path, the nearest first.
pub(crate) fn parents(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    (0..name.len()).rev().filter(|at| name[*at] == b'/').map(|at| &name[..at])
}

pub(crate) fn check(name: &[u8]) -> Result<()> {
    if is_allowed(name) {
        Ok(())
    } else {
        Err(damaged(format!("it has the forbidden path {}", printable(name, 80))))
    }
}

/// Creates files and directories below `root`.
pub(crate) struct TreeWriter {
    root: PathBuf,
    /// Known to be real directories. No file or link can replace a directory, so they stay directories.
    directories: BTreeSet<Vec<u8>>,
    /// The directories that this writer has created.
    made: Vec<Vec<u8>>,
    replaces: bool,
}

impl TreeWriter {
    /// For a directory that no other process sees yet.
    pub(crate) fn fresh(root: &Path) -> Self {
        Self { root: root.into(), directories: BTreeSet::new(), made: Vec::new(), replaces: false }
    }

    /// For a directory in use: each file appears atomically.
    pub(crate) fn live(root: &Path) -> Result<Self> {
        fs::create_dir_all(root).at(root)?;
        Ok(Self { replaces: true, ..Self::fresh(root) })
    }

    pub(crate) fn directory(&mut self, name: &[u8]) -> Result<()> {
        check(name)?;
        for step in parents(name).rev().chain([name]) {
            if self.directories.contains(step) {
                continue;
            }
            let full = self.root.join(path(step));
            match fs::create_dir(&full) {
                Ok(()) => self.made.push(step.into()),
                Err(_) if full.symlink_metadata().is_ok_and(|found| found.is_dir()) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    return Err(io::Error::other("a link or file is in the way of a directory")).at(&full);
                }
                Err(error) => return Err(error).at(&full),
            }
            self.directories.insert(step.into());
        }
        Ok(())
    }

    /// Creates and returns the top directory of the repository at `prefix`.
    pub(crate) fn top(&mut self, prefix: &[u8]) -> Result<PathBuf> {
        if !prefix.is_empty() {
            self.directory(prefix.strip_suffix(b"/").unwrap_or(prefix))?;
        }
        Ok(self.root.join(path(prefix)))
    }

    pub(crate) fn file(&mut self, name: &[u8], kind: u32, mode: u32, content: &mut dyn Read) -> Result<()> {
        check(name)?;
        if let Some(parent) = parents(name).next() {
            self.directory(parent)?;
        }
        let full = self.root.join(path(name));
        let mut target = Vec::new();
        if kind == LINK {
            content.take(1 << 16).read_to_end(&mut target).at(&full)?;
        }
        let create = |at: &Path| match kind {
            LINK => symlink(path(&target), at).map(|()| None),
            _ => File::options().write(true).create_new(true).mode(0o600).open(at).map(Some),
        };
        let mut fill = |file: Option<&File>| {
            let Some(mut file) = file else { return Ok(()) };
            io::copy(content, &mut file)?;
            file.set_permissions(Permissions::from_mode(mode))
        };
        if !self.replaces {
            return create(&full).and_then(|file| fill(file.as_ref())).at(&full);
        }
        let beside =
            tempfile::Builder::new().make_in(full.parent().unwrap_or(&self.root), create).at(&full)?;
        fill(beside.as_file().as_ref()).at(&full)?;
        beside.persist(&full).map(drop).map_err(io::Error::from).at(&full)
    }

    pub(crate) fn fill(
        &mut self,
        store: &Store,
        entries: &[Entry],
        shape: &TreeMetadata,
        progress: Progress<'_>,
    ) -> Result<()> {
        let mut done = 0;
        store.contents(entries, |entry, content| {
            done += 1;
            report(progress, "writing files", done, entries.len());
            self.file(&entry.path, entry.kind, shape.mode(&entry.path, entry.kind), content)
        })?;
        shape.empty.iter().try_for_each(|name| self.directory(&name.0))
    }

    /// Gives the new directories their permissions. This comes last, since the permissions may forbid writing.
    pub(crate) fn finish(self, shape: &TreeMetadata) -> Result<()> {
        self.made.iter().rev().try_for_each(|name| {
            let full = self.root.join(path(name));
            fs::set_permissions(&full, Permissions::from_mode(shape.mode(name, DIRECTORY))).at(&full)
        })
    }
}

/// Lets `build` fill a temporary directory beside `dest`, and then renames it to `dest`, which must be absent or empty.
pub(crate) fn atomically(dest: &Path, build: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let dest = dest.canonicalize().or_else(|_| std::path::absolute(dest)).at(dest)?;
    let free = fs::read_dir(&dest).map_or_else(|_| !dest.exists(), |mut entries| entries.next().is_none());
    let Some(parent) = dest.parent().filter(|_| free) else { return Err(Error::Occupied { path: dest }) };
    fs::create_dir_all(parent).at(parent)?;
    let mut beside = tempfile::Builder::new().prefix(".stratavore-").tempdir_in(parent).at(parent)?;
    if let Ok(before) = dest.metadata() {
        fs::set_permissions(beside.path(), before.permissions()).at(&dest)?;
    }
    build(beside.path())?;
    fs::rename(beside.path(), &dest).at(&dest)?;
    beside.disable_cleanup(true);
    Ok(())
}
