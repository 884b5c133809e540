//! Files that belong together, and how they are copied while a program writes them.
//!
//! A database recovers from a power cut, so a copy is sound if it has all of the database's files as they were at one moment. That holds
//! if each file, read again after the last one was copied, still equals its copy.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::FILE_BYTES_MAX;
use crate::beside::on_disk;
use crate::error::{Result, WithPath};
use crate::git::bytes_to_path;
use crate::hash::open_content;
use crate::survey::{DiskEntry, Listing};
use crate::tree_writer::ancestors;

/// The files beside a database of SQLite or DuckDB.
const COMPANIONS: [&[u8]; 4] = [b"-wal", b"-journal", b"-shm", b".wal"];
/// The beginnings of the names that mark a directory of PostgreSQL, MySQL, MongoDB, Redis, and LevelDB or RocksDB.
const MARKERS: [&[u8]; 5] = [b"PG_VERSION", b"ibdata1", b"WiredTiger.wt", b"appendonly.aof.", b"MANIFEST-0"];
/// The size of a database file is a multiple of this.
const PAGE_BYTES_MIN: u64 = 512;
const LOG_HEADER_BYTES: u64 = 32;

/// The files that a checkpoint must have from the same moment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unit {
    File(Vec<u8>),
    /// The file and its [`COMPANIONS`].
    Database(Vec<u8>),
    /// The path ends with a slash.
    Directory(Vec<u8>),
}

/// Sorts the files of a tree into units.
pub(crate) struct Units {
    directories: BTreeSet<Vec<u8>>,
}

pub(crate) fn find<'a>(listing: &'a Listing, path: &[u8]) -> Option<&'a DiskEntry> {
    listing.files.binary_search_by(|file| file.path[..].cmp(path)).ok().map(|at| &listing.files[at])
}

impl Units {
    pub(crate) fn of(listing: &Listing) -> Self {
        let marked_by = |file: &DiskEntry| {
            let directory = ancestors(&file.path).next()?;
            let name = &file.path[directory.len() + 1..];
            MARKERS.iter().any(|marker| name.starts_with(marker)).then(|| directory.to_vec())
        };
        Self { directories: listing.files.iter().filter_map(marked_by).collect() }
    }

    pub(crate) fn containing(&self, listing: &Listing, file: &DiskEntry) -> Unit {
        let path = &file.path[..];
        if let Some(directory) = ancestors(path).rfind(|directory| self.directories.contains(*directory)) {
            return Unit::Directory([directory, b"/"].concat());
        }
        let is_listed = |path: &[u8]| find(listing, path).is_some();
        if let Some(main) = COMPANIONS.iter().find_map(|end| path.strip_suffix(*end))
            && is_listed(main)
        {
            return Unit::Database(main.to_vec());
        }
        // A journal exists only during a transaction.
        if file.size.is_multiple_of(PAGE_BYTES_MIN)
            || COMPANIONS.iter().any(|end| is_listed(&[path, *end].concat()))
        {
            Unit::Database(path.to_vec())
        } else {
            Unit::File(path.to_vec())
        }
    }
}

impl Unit {
    /// The paths of all its files begin with this.
    pub(crate) fn path(&self) -> &[u8] {
        let (Self::File(path) | Self::Database(path) | Self::Directory(path)) = self;
        path
    }

    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.path()).is_some_and(|rest| match self {
            Self::File(_) => rest.is_empty(),
            Self::Database(_) => rest.is_empty() || COMPANIONS.contains(&rest),
            Self::Directory(_) => true,
        })
    }

    pub(crate) fn members<'a>(&self, listing: &'a Listing) -> Vec<&'a DiskEntry> {
        let first = listing.files.partition_point(|file| file.path[..] < *self.path());
        let near = listing.files[first..].iter().take_while(|file| file.path.starts_with(self.path()));
        near.filter(|file| self.contains(&file.path)).collect()
    }

    /// Its files as they are on the disk now, sorted by path.
    fn scan(&self, root: &Path) -> Vec<DiskEntry> {
        let name_at = self.path().iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
        let (folder, name) = self.path().split_at(name_at);
        let mut names = vec![name.to_vec()];
        if let Self::Database(_) = self {
            names.extend(COMPANIONS.iter().map(|end| [name, *end].concat()));
        }
        let mut files =
            Listing::scan(&on_disk(root, folder), names.iter().map(|name| bytes_to_path(name))).files;
        for file in &mut files {
            file.path = [folder, &file.path[..]].concat();
        }
        files.retain(|file| self.contains(&file.path));
        files
    }

    /// How much of a file must stay the same while the unit is copied. SQLite rebuilds the index of its log, and ignores a transaction of
    /// which the log has only a part. So the log may change, unless it begins anew.
    fn compared_bytes(&self, file: &DiskEntry) -> u64 {
        match (self, &file.path[self.path().len()..]) {
            (Self::Database(_), b"-shm") => 0,
            (Self::Database(_), b"-wal") => LOG_HEADER_BYTES,
            _ => u64::MAX,
        }
    }
}

/// Compares the disk with the listing of a checkpoint.
pub(crate) struct Observer<'a> {
    pub(crate) listing: &'a Listing,
    /// The files that the checkpoint takes from git instead of from the disk.
    pub(crate) replaced: &'a [DiskEntry],
}

impl Observer<'_> {
    /// The listed files of the unit that are on the disk now. `None` if they are of no use without a file that the listing lacks. That
    /// one cannot be added, since git may ignore it.
    fn current_members(&self, unit: &Unit) -> Option<Vec<DiskEntry>> {
        let (listed, others): (Vec<_>, Vec<_>) = unit
            .scan(&self.listing.root)
            .into_iter()
            .partition(|file| find(self.listing, &file.path).is_some());
        (!others.iter().any(|file| self.is_needed(file))).then_some(listed)
    }

    fn is_needed(&self, unlisted: &DiskEntry) -> bool {
        let path = &unlisted.path;
        if path.ends_with(b"-journal") {
            // SQLite writes the first byte of its journal before it changes the database.
            let mut first = [0];
            let read =
                open_content(&self.listing.root, unlisted).and_then(|(_, mut it)| it.read_exact(&mut first));
            return read.is_ok() && first != [0];
        }
        let covers = |name: &[u8]| path[..] == *name || (name.ends_with(b"/") && path.starts_with(name));
        !self.listing.left_out.iter().any(|(_, name)| covers(name))
            && !self.replaced.iter().any(|file| file.path == *path)
    }

    /// Whether nothing has written the unit since it was listed.
    pub(crate) fn is_unchanged(&self, unit: &Unit) -> bool {
        let version = |file: &DiskEntry| (unit.compared_bytes(file) > 0).then(|| file.stat.version());
        self.current_members(unit).is_some_and(|current| {
            current.iter().map(version).eq(unit.members(self.listing).into_iter().map(version))
        })
    }

    /// Copies the unit's files to the paths that `place` gives for their positions. Returns them if the copies are sound.
    pub(crate) fn copy(
        &self,
        unit: &Unit,
        place: impl Fn(usize) -> PathBuf,
    ) -> Result<Option<Vec<DiskEntry>>> {
        let root = &self.listing.root;
        let Some(files) = self.current_members(unit) else { return Ok(None) };
        for (position, file) in files.iter().enumerate() {
            let Ok((_, content)) = open_content(root, file) else { return Ok(None) };
            let copy = place(position);
            File::create(&copy)
                .and_then(|mut to| io::copy(&mut content.take(FILE_BYTES_MAX + 1), &mut to))
                .with_path(&copy)?;
        }
        let has_same_names = self
            .current_members(unit)
            .is_some_and(|now| now.iter().map(|file| &file.path).eq(files.iter().map(|file| &file.path)));
        let equals_copy = |position: usize, file: &DiskEntry| -> io::Result<bool> {
            let copy = File::open(place(position))?;
            // A single file that has only grown was exactly like its copy when that ended.
            let limit = if files.len() == 1 { copy.metadata()?.len() } else { unit.compared_bytes(file) };
            are_equal(open_content(root, file)?.1.take(limit), copy.take(limit))
        };
        let is_sound = has_same_names
            && files.iter().enumerate().all(|(position, file)| equals_copy(position, file).unwrap_or(false));
        Ok(is_sound.then_some(files))
    }
}

fn are_equal(first: impl Read, second: impl Read) -> io::Result<bool> {
    const BUFFER_BYTES: usize = 256 << 10;
    let mut first = BufReader::with_capacity(BUFFER_BYTES, first);
    let mut second = BufReader::with_capacity(BUFFER_BYTES, second);
    loop {
        let (left, right) = (first.fill_buf()?, second.fill_buf()?);
        let length = left.len().min(right.len());
        if length == 0 || left[..length] != right[..length] {
            return Ok(left.is_empty() && right.is_empty());
        }
        first.consume(length);
        second.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn run(dir: &Path, script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).current_dir(dir).status().unwrap().success());
    }

    #[test]
    fn a_copy_is_sound_only_if_it_has_all_files_of_one_moment() {
        let files = "mkdir pg pg/base; for name in log app app-wal app-shm pg/PG_VERSION pg/base/PG_VERSION pg/base/t; do
            printf %040d 1 >$name; done; printf %0512d 1 >paged";
        // The writer acts between the copy and the comparison.
        for (path, unit_path, writer, is_sound) in [
            ("log", "log", "true", true),
            ("log", "log", "echo more >>log", true),
            ("log", "log", "printf %040d 2 >log", false),
            ("log", "log", "printf 0 >log", false),
            ("app", "app", "echo frame >>app-wal; echo x >app-shm", true),
            ("app-wal", "app", "echo begun anew >app-wal", false),
            ("app-shm", "app", "echo page >>app", false),
            ("pg/base/t", "pg/", "echo elsewhere >log", true),
            ("pg/base/t", "pg/", "echo row >>pg/base/t", false),
            ("pg/base/t", "pg/", "echo 17 >pg/PG_VERSION", false),
        ] {
            let (tree, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            run(tree.path(), files);
            let listing = Listing::scan(tree.path(), [Path::new("")]);
            let unit = Units::of(&listing).containing(&listing, find(&listing, path.as_bytes()).unwrap());
            assert_eq!(unit.path(), unit_path.as_bytes());
            let observer = Observer { listing: &listing, replaced: &[] };
            assert!(observer.is_unchanged(&unit));
            let calls = std::cell::Cell::new(0);
            let place = |position: usize| {
                if calls.replace(calls.get() + 1) == unit.members(&listing).len() {
                    run(tree.path(), writer);
                }
                copies.path().join(position.to_string())
            };
            assert_eq!(observer.copy(&unit, place).unwrap().is_some(), is_sound, "{path}: {writer}");
        }

        // The writer acts after the listing.
        for (path, writer, is_unchanged, is_sound) in [
            ("paged", "echo hot >paged-journal", false, false),
            ("paged", "head -c 28 /dev/zero >paged-journal", true, true),
            ("pg/base/t", "touch pg/base/new", false, false),
            ("pg/base/t", "rm pg/base/t", false, true),
            ("log", "echo more >>log", false, true),
        ] {
            let (tree, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            run(tree.path(), files);
            let listing = Listing::scan(tree.path(), [Path::new("")]);
            let unit = Units::of(&listing).containing(&listing, find(&listing, path.as_bytes()).unwrap());
            run(tree.path(), writer);
            let observer = Observer { listing: &listing, replaced: &[] };
            let copied = observer.copy(&unit, |position| copies.path().join(position.to_string())).unwrap();
            assert_eq!(
                (observer.is_unchanged(&unit), copied.is_some()),
                (is_unchanged, is_sound),
                "{writer}"
            );
        }
    }
}
