//! A *spare tree* is a work tree without `.git` that a host writes ahead. A new tree starts as a spare, and only the differences are
//! written.
//!
//! Nothing in a spare is taken on trust. Each file has a *stamp*: a hash of its path, its object id, its inode and its times.
//! Whatever lacks the stamp of a wanted file is removed. No program can set the time of an inode's change, so this finds every write.
//! A spare is not synced to the disk, so the caller must not use one from an earlier boot.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checkout::{Checkout, Destination, Written};
use crate::error::{Result, WithPath, damaged_error};
use crate::git::{bytes_to_path, is_object_id, split_at_nul, split_once};
use crate::manifest::TreeMetadata;
use crate::repository::read_regular_file;
use crate::stat_cache::Stat;
use crate::store::{Entry, Format, Store};
use crate::survey::digest;
use crate::{PackDir, parallel};

/// A smaller tree is written in a fraction of a second.
const FILES_MIN: usize = 3000;
const BYTES_MIN: u64 = 100_000_000;
const DIRECTORIES_PER_CHUNK: usize = 16;
const BLOCK_BYTES: u64 = 4096;

fn stamp(file: &Entry, stat: &Stat) -> u64 {
    digest((&file.path, file.mode, &file.id, stat.version()))
}

/// A directory that may hold a spare tree with its stamps. Writing a tree takes the spare out. If the new tree is large, its stamps and its
/// list of files are left here.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SpareDir(pub PathBuf);

pub(crate) enum Reused {
    Directory(Vec<u8>),
    /// With its position among the wanted files.
    File(usize, Stat),
}

impl SpareDir {
    /// A tree that was written with this directory can be put here after its use, and is then a spare.
    #[must_use]
    pub fn tree(&self) -> PathBuf {
        self.0.join("tree")
    }

    /// The input of [`Template::read`].
    #[must_use]
    pub fn file_list(&self) -> PathBuf {
        self.0.join("files")
    }

    /// Whether it holds a spare that no tree has needed.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.tree().exists() && self.stamps().exists() && !self.file_list().exists()
    }

    fn stamps(&self) -> PathBuf {
        self.0.join("stamps")
    }

    /// Moves the spare to the checkout's root, with only what is wanted there. One that cannot be cleaned is left for the caller to remove.
    pub(crate) fn reuse(
        &self,
        checkout: &Checkout<'_>,
        directories: &BTreeSet<&[u8]>,
    ) -> Result<Vec<Reused>> {
        let tree = self.tree();
        let Some(stamps) = read_regular_file(&self.stamps()) else { return Ok(Vec::new()) };
        // A small part of the project is written sooner than the rest is removed.
        if checkout.files.len() < FILES_MIN.min(stamps.len() / size_of::<u64>() / 4) {
            return Ok(Vec::new());
        }
        fs::remove_file(self.stamps()).with_path(&self.0)?;
        let root = checkout.root.metadata().with_path(checkout.root)?;
        let cleaner = Cleaner {
            tree: &tree,
            checkout,
            directories,
            positions: checkout.files.iter().map(|file| &file.path[..]).zip(0..).collect(),
            stamps: stamps.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect(),
            owner: checkout.destination.owner.unwrap_or_else(|| root.uid()),
        };
        let move_in =
            || fs::set_permissions(&tree, root.permissions()).and_then(|()| fs::rename(&tree, checkout.root));
        Ok(cleaner.clean().ok().filter(|_| move_in().is_ok()).unwrap_or_default())
    }

    pub(crate) fn describe(&self, written: &Written<'_>, metadata: &TreeMetadata) -> Result<()> {
        if self.is_unused() {
            return Ok(());
        }
        let files = Vec::from_iter(written.0.iter().filter(|(file, _)| !file.id.is_empty()));
        [self.stamps(), self.file_list()].iter().for_each(|file| drop(fs::remove_file(file)));
        if !is_large(files.len(), files.iter().map(|(_, stat)| stat.size()).sum()) {
            return Ok(());
        }
        let write_list = || {
            let mut list = io::BufWriter::with_capacity(1 << 18, fs::File::create_new(self.file_list())?);
            serde_json::to_writer(&mut list, &metadata.select(|_| None))?;
            for (file, _) in &files {
                write!(list, "\0{:o} {}\t", file.mode, file.id)?;
                list.write_all(&file.path)?;
            }
            list.flush()
        };
        let stamps = files.iter().flat_map(|(file, stat)| stamp(file, stat).to_le_bytes());
        let (listed, stamped) =
            parallel::both(write_list, || fs::write(self.stamps(), Vec::from_iter(stamps)));
        listed.and(stamped).with_path(&self.0)
    }
}

fn is_large(files: usize, bytes: u64) -> bool {
    files >= FILES_MIN || bytes >= BYTES_MIN
}

struct Cleaner<'a> {
    tree: &'a Path,
    checkout: &'a Checkout<'a>,
    directories: &'a BTreeSet<&'a [u8]>,
    positions: HashMap<&'a [u8], usize>,
    stamps: HashSet<u64>,
    owner: u32,
}

impl Cleaner<'_> {
    /// Returns what is left, each directory before those in it. It follows no link.
    fn clean(&self) -> Result<Vec<Reused>> {
        let mut all = Vec::new();
        let mut level = vec![Vec::new()];
        while !level.is_empty() {
            let found = parallel::map_chunks(&level, DIRECTORIES_PER_CHUNK, &|_| (), |names| {
                let mut found = Vec::new();
                names
                    .iter()
                    .try_for_each(|name| self.clean_directory(name, &mut found))
                    .with_path(self.tree)?;
                Ok(found)
            })?;
            level = Vec::from_iter(found.iter().filter_map(|item| match item {
                Reused::Directory(name) => Some(name.clone()),
                Reused::File(..) => None,
            }));
            all.extend(found);
        }
        Ok(all)
    }

    fn clean_directory(&self, name: &[u8], reused: &mut Vec<Reused>) -> io::Result<()> {
        let dir = if name.is_empty() { self.tree.into() } else { self.tree.join(bytes_to_path(name)) };
        let found = dir.symlink_metadata()?;
        if !found.is_dir() || found.uid() != self.owner {
            return Err(io::Error::other("it was replaced"));
        } else if found.mode() & 0o700 != 0o700 {
            fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        }
        remove_attributes(&dir)?;
        for entry in dir.read_dir()? {
            let entry = entry?;
            let path =
                [name, if name.is_empty() { b"" } else { b"/" }, entry.file_name().as_bytes()].concat();
            if entry.file_type()?.is_dir() {
                if self.directories.contains(&path[..]) && crate::tree_writer::is_path_allowed(&path) {
                    reused.push(Reused::Directory(path));
                } else {
                    fs::remove_dir_all(entry.path())?;
                }
            } else if let Some(&at) = self.positions.get(&path[..])
                && let found = entry.metadata()?
                && self.stamps.contains(&stamp(&self.checkout.files[at], &Stat::of(&found)))
            {
                reused
                    .push(Reused::File(at, self.checkout.adjust(&self.checkout.files[at], &entry, &found)?));
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

/// A directory has no stamp, and an access list that an earlier user of the tree has set would pass on to new files.
fn remove_attributes(dir: &Path) -> io::Result<()> {
    let mut names = [0_u8; 1024];
    let length = match rustix::fs::llistxattr(dir, &mut names[..]) {
        Err(rustix::io::Errno::NOTSUP) => 0,
        other => other?,
    };
    let mut own = split_at_nul(&names[..length])
        .filter(|name| name.starts_with(b"user.") || name.starts_with(b"system.posix_acl"));
    Ok(own.try_for_each(|name| rustix::fs::lremovexattr(dir, name))?)
}

/// What spare trees are written from: those files of an earlier tree whose contents are in the project's history.
pub struct Template {
    store: Store,
    files: Vec<Entry>,
    metadata: TreeMetadata,
    /// About what a spare takes on the disk.
    pub bytes: u64,
}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Template").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Template {
    /// Enough for about two million files.
    pub const LIST_BYTES_MAX: u64 = 256 << 20;

    /// Returns `None` if too little of the list is in `history`. The list is not trusted. `scratch` is a directory for temporary files.
    pub fn read(list: impl Read, history: &PackDir, scratch: &Path) -> Result<Option<Self>> {
        let mut content = Vec::new();
        list.take(Self::LIST_BYTES_MAX).read_to_end(&mut content).with_path(scratch)?;
        let parse = |record| {
            let (head, path) = split_once(record, b'\t')?;
            let (mode, id) = str::from_utf8(head).ok()?.split_once(' ').filter(|(_, id)| is_object_id(id))?;
            Some(Entry { path: path.into(), mode: u32::from_str_radix(mode, 8).ok()?, id: id.into() })
        };
        let mut records = split_at_nul(&content);
        let metadata = records.next().and_then(|json| serde_json::from_slice::<TreeMetadata>(json).ok());
        let (metadata, listed) = metadata
            .zip(records.map(parse).collect::<Option<Vec<_>>>())
            .ok_or_else(|| damaged_error("its list of files is unreadable"))?;
        let store =
            Store::open(scratch, listed.first().map_or(Format::Sha1, |file| Format::of_object_id(&file.id)))?;
        store.add_alternate(&history.0)?;
        let sizes = store.sizes(listed.iter().map(|file| &file.id))?;
        let bytes = sizes.iter().flatten().map(|size| (size / BLOCK_BYTES + 1) * BLOCK_BYTES).sum();
        let files =
            Vec::from_iter(listed.into_iter().zip(&sizes).filter_map(|(file, size)| size.map(|_| file)));
        let is_useful = is_large(files.len(), sizes.iter().flatten().sum());
        Ok(is_useful.then(|| Self { store, files, metadata: metadata.select(|_| None), bytes }))
    }

    #[must_use]
    pub fn file_count(&self) -> u64 {
        self.files.len() as u64
    }

    /// Writes a spare into `spare`, which must not exist. `modified` and `owner` are those of a [`Destination`]. `give_way` is called
    /// every few hundred files, and may block.
    pub fn write(
        &self,
        spare: &SpareDir,
        modified: Duration,
        owner: Option<u32>,
        give_way: impl Fn() + Sync,
    ) -> Result<()> {
        let root = &spare.tree();
        fs::create_dir_all(root).with_path(root)?;
        let destination = &Destination { tree: root.clone(), spare: Some(spare.clone()), modified, owner };
        Checkout { root, destination, files: &self.files, metadata: &self.metadata }.write_with(
            &|_| (),
            |writer, positions| {
                give_way();
                writer.write_files(
                    &self.store,
                    &Vec::from_iter(positions.iter().map(|at| self.files[*at].clone())),
                    &self.metadata,
                )
            },
        )?;
        fs::remove_file(spare.file_list()).with_path(&spare.0)?;
        [root, &spare.stamps(), &spare.0]
            .iter()
            .try_for_each(|path| lchown(path, owner, owner).with_path(path))
    }
}
