//! Writes all files of a new work tree, on several threads. It starts from a [spare tree](crate::spare) if it is given one.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};
use serde::{Deserialize, Serialize};

use crate::error::{Result, WithPath};
use crate::git::bytes_to_path;
use crate::manifest::{LINK, TreeMetadata};
use crate::spare::{Reused, SpareDir};
use crate::stat_cache::Stat;
use crate::store::{Entry, Store};
use crate::tree_writer::{TreeWriter, ancestors};
use crate::{Progress, ProgressReport, parallel};

/// Each chunk starts a git process.
const FILES_PER_CHUNK: usize = 750;

/// Where and how a new work tree is written.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Destination {
    /// It must be absent or empty.
    pub tree: PathBuf,
    /// It must be on the same file system.
    pub spare: Option<SpareDir>,
    /// The time of all files, since 1970. With different times, `make` would take some for older than their sources.
    pub modified: Duration,
    /// The user and group who get the files, if root writes them for another.
    pub owner: Option<u32>,
}

impl<P: AsRef<Path> + ?Sized> From<&P> for Destination {
    fn from(tree: &P) -> Self {
        // Git reads a file again at each command if it is from the same second as the index. The kernel's clock for files lags a little.
        let modified = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(1020));
        Self { tree: tree.as_ref().into(), spare: None, modified, owner: None }
    }
}

/// Follows no link.
pub(crate) fn set_modified(path: &Path, time: Duration) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: time.try_into().map_err(io::Error::other)?,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

pub(crate) fn modified(found: &fs::Metadata) -> Duration {
    Duration::new(found.mtime().try_into().unwrap_or(0), found.mtime_nsec() as u32)
}

/// A tree that is being written into `root`, an empty directory that no other process sees.
pub(crate) struct Checkout<'a> {
    pub(crate) root: &'a Path,
    pub(crate) destination: &'a Destination,
    /// Sorted by path. One with an empty id is always written.
    pub(crate) files: &'a [Entry],
    pub(crate) metadata: &'a TreeMetadata,
}

/// The files of a [`Checkout`], as they are on the disk.
#[derive(Default)]
pub(crate) struct Written<'a>(pub(crate) Vec<(&'a Entry, Stat)>);

impl<'a> Checkout<'a> {
    pub(crate) fn write_from(
        &self,
        store: &Store,
        progress: Progress<'_>,
    ) -> Result<(TreeWriter, Written<'a>)> {
        self.write_with(progress, |writer, positions| {
            let files = Vec::from_iter(positions.iter().map(|at| self.files[*at].clone()));
            writer.write_files(store, &files, self.metadata)
        })
    }

    /// `write` gets positions in `self.files`, and may leave out a file that has vanished. The caller finishes the returned writer.
    pub(crate) fn write_with(
        &self,
        progress: Progress<'_>,
        write: impl Fn(&mut TreeWriter, &[usize]) -> Result<()> + Sync,
    ) -> Result<(TreeWriter, Written<'a>)> {
        let directories = self.directories();
        let mut writer = TreeWriter::for_private_directory(self.root);
        let mut stats = vec![None; self.files.len()];
        let reused =
            self.destination.spare.as_ref().map(|spare| spare.reuse(self, &directories)).transpose()?;
        for item in reused.into_iter().flatten() {
            match item {
                Reused::Directory(name) => writer.adopt_directory(&name),
                Reused::File(at, stat) => stats[at] = Some(stat),
            }
        }
        // With all directories there, no thread can make a link in place of one that another thread writes into.
        directories.iter().try_for_each(|name| writer.create_directory(name))?;
        let missing = Vec::from_iter((0..stats.len()).filter(|at| stats[*at].is_none()));
        let report = |done: usize| {
            progress(ProgressReport { what: "writing files", done: done as u64, total: missing.len() as u64 })
        };
        let new_stats = parallel::map_chunks(&missing, FILES_PER_CHUNK, &report, |positions| {
            write(&mut TreeWriter::for_private_directory(self.root), positions)?;
            positions.iter().map(|at| self.complete(&self.files[*at].path)).collect()
        })?;
        missing.iter().zip(new_stats).for_each(|(at, stat)| stats[*at] = stat);
        directories.iter().try_for_each(|name| self.complete(name).map(drop))?;
        let written =
            Written(self.files.iter().zip(stats).filter_map(|(file, stat)| Some((file, stat?))).collect());
        self.destination.spare.iter().try_for_each(|spare| spare.describe(&written, self.metadata))?;
        Ok((writer, written))
    }

    fn directories(&self) -> BTreeSet<&'a [u8]> {
        let mut all = BTreeSet::new();
        let parents = self.files.iter().filter_map(|file| ancestors(&file.path).next());
        let mut parents = Vec::from_iter(parents.chain(self.metadata.empty.iter().map(AsRef::as_ref)));
        parents.dedup();
        for parent in parents {
            std::iter::once(parent).chain(ancestors(parent)).all(|name| all.insert(name));
        }
        all
    }

    /// Sets time and owner.
    fn complete(&self, name: &[u8]) -> Result<Option<Stat>> {
        let path = self.root.join(bytes_to_path(name));
        let Destination { modified, owner, .. } = *self.destination;
        let completed = set_modified(&path, modified)
            .and_then(|()| owner.map_or(Ok(()), |_| lchown(&path, owner, owner)))
            .and_then(|()| path.symlink_metadata());
        match completed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            other => Ok(Some(Stat::of(&other.with_path(&path)?))),
        }
    }

    /// Gives a file with the right content the permissions and time of a new one.
    pub(crate) fn adjust(
        &self,
        file: &Entry,
        entry: &fs::DirEntry,
        found: &fs::Metadata,
    ) -> io::Result<Stat> {
        let permissions = self.metadata.permissions_of(&file.path, file.mode);
        if file.mode != LINK && found.mode() & 0o7777 != permissions {
            fs::set_permissions(entry.path(), Permissions::from_mode(permissions))?;
        } else if modified(found) == self.destination.modified {
            return Ok(Stat::of(found));
        }
        set_modified(&entry.path(), self.destination.modified)?;
        Ok(Stat::of(&entry.metadata()?))
    }
}
