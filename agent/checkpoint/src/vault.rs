//! The vault: the directory on this machine that holds the git objects of one session's checkpoints. This file checks which packs
//! are present, imports fetched ones, prunes and compares. Shared packs hold a project's committed history. A vault can instead
//! borrow that history from a local repository, through git's alternates.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::error::{At, Error, Result, damaged};
use crate::git::{is_id, list, path, records, text};
use crate::index::Tracked;
use crate::manifest::Manifest;
use crate::repository::Repository;
use crate::store::{Format, Store};
use crate::survey::{Listing, Survey};
use crate::{Change, Checkpoint, Pack, Reach, pack};

/// The name of a marker file. While it exists, a borrowed repository may replace the shared packs.
const BORROWING: &str = "borrowing";

/// The checkpoint objects of one session. A file lock serialises all calls, also those of other processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vault {
    pub(crate) dir: PathBuf,
}

/// How much of a checkpoint an operation needs: only its files, also the history of each HEAD, or the history of all refs.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    Files,
    Heads,
    Everything,
}

pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the file.
        self.0.unlock().ok();
    }
}

impl Vault {
    /// Makes the directory if it is missing.
    pub fn open(dir: &Path) -> Result<Self> {
        if let Some(parent) = dir.parent() {
            fs::create_dir_all(parent).at(parent)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir.join("packs")).at(dir)?;
        Ok(Self { dir: dir.canonicalize().at(dir)? })
    }

    /// Where [`Self::take`] leaves a pack and where a fetched one is expected. The caller deletes the file.
    pub fn pack_path(&self, pack: &Pack) -> PathBuf {
        pack::location(&self.dir, &pack.name)
    }

    pub(crate) fn lock(&self) -> Result<Lock> {
        Self::open(&self.dir)?;
        let file = File::create(self.dir.join("lock")).at(&self.dir)?;
        file.lock().at(&self.dir)?;
        // Remove the temporary files that a killed process may have left.
        fs::remove_dir_all(self.dir.join("scratch")).ok();
        Ok(Lock(file))
    }

    /// Uses a local repository in place of the shared packs. That is enough for `pull` and `diff`. `restore` needs every branch:
    /// if the repository lacks one, it fails with [`Error::MissingPack`], and `missing` lists the shared packs from then on.
    pub fn borrow_from(&self, repository: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let repository = local(repository)?;
        if repository.is_partial() {
            return Ok(());
        }
        let store = Store::open(&self.dir, repository.format)?;
        store.borrow(&repository.objects())?;
        if repository.top.join(".gitmodules").exists() {
            // The survey borrows from each submodule that it finds. If it fails, more packs must be fetched, which is harmless.
            Survey::of(&repository.top.clone(), Some(repository), Tracked::new(), &store).ok();
        }
        store.write(BORROWING, b"")
    }

    /// The packs to put at [`Self::pack_path`] before the checkpoint is used, excluding those already there.
    pub fn missing(&self, checkpoint: &Checkpoint) -> Vec<Pack> {
        let lacking = self.lock().and_then(|_lock| {
            let store = self.store_of(checkpoint)?;
            let packs = lacking(&store, checkpoint);
            Ok(if packs.is_empty() || ready(&store, checkpoint, Need::Everything).is_ok() {
                Vec::new()
            } else {
                packs
            })
        });
        let mut packs = lacking.unwrap_or_else(|_| checkpoint.packs.clone());
        packs.retain(|pack| !self.pack_path(pack).metadata().is_ok_and(|file| file.len() == pack.bytes));
        packs
    }

    fn store_of(&self, checkpoint: &Checkpoint) -> Result<Store> {
        let names =
            checkpoint.packs.iter().map(|pack| &pack.name).chain([&checkpoint.commit, &checkpoint.tree]);
        let within = checkpoint.line.within.iter().flat_map(|within| &within.head);
        if !names.chain(within).chain(checkpoint.line.anchors.iter().flatten()).all(|name| is_id(name)) {
            return Err(damaged("one of its ids is not a hash"));
        }
        Store::open(&self.dir, Format::of(&checkpoint.commit))
    }

    /// Imports the fetched packs, unless the needed objects are already here.
    pub(crate) fn load(&self, checkpoint: &Checkpoint, need: Need) -> Result<(Store, Manifest)> {
        let store = self.store_of(checkpoint)?;
        let read = || {
            lacking(&store, checkpoint).iter().try_for_each(|pack| self.ingest(&store, pack))?;
            ready(&store, checkpoint, need)
        };
        let manifest = match ready(&store, checkpoint, need).or_else(|_| read()) {
            Err(Error::Git { .. } | Error::Damaged { .. })
                if fs::remove_file(store.dir.join(BORROWING)).is_ok() =>
            {
                read()
            }
            other => other,
        }?;
        Ok((store, manifest))
    }

    fn ingest(&self, store: &Store, pack: &Pack) -> Result<()> {
        let file = self.pack_path(pack);
        let discard_pack = || {
            fs::remove_file(&file).ok();
            Err(Error::MissingPack { name: pack.name.clone() })
        };
        if pack::identify(&file, store.format).ok() != Some((pack.name.clone(), pack.bytes)) {
            return discard_pack();
        }
        // Git compares the bytes with the checksum.
        match store
            .git("index-pack --stdin --fix-thin --keep")
            .reading(&file)?
            .run()
            .inspect_err(|_| remove_debris(store))
        {
            Err(Error::Git { stderr_text, .. }) if !stderr_text.contains("unresolved delta") => {
                discard_pack()
            }
            other => other.and_then(|_| store.write(&format!("fetched/{}", pack.name), b"")),
        }
    }

    /// Drops the locally created objects that none of the checkpoints in `keep` needs.
    pub fn prune(&self, keep: &[&Checkpoint]) -> Result<()> {
        let _lock = self.lock()?;
        for format in
            [Format::Sha1, Format::Sha256].into_iter().filter(|it| self.dir.join(it.name()).exists())
        {
            let store = Store::open(&self.dir, format)?;
            let roots = keep.iter().flat_map(|kept| [&kept.commit, &kept.line.floor, &kept.line.origin]);
            let mut roots =
                store.existing(roots.filter(|id| id.len() == format.digits() && is_id(id)), None)?;
            if prune(&store, &roots).is_err() {
                // Git stops at a tree that the borrowed repository has dropped. Such a checkpoint must be fetched again anyway.
                remove_debris(&store);
                roots.retain(|id| store.has_whole(id));
                prune(&store, &roots)?;
            }
        }
        Ok(())
    }

    /// A patch between the work trees, or its summary.
    pub fn diff(&self, from: &Checkpoint, to: &Checkpoint, stat_only: bool) -> Result<Vec<u8>> {
        let _lock = self.lock()?;
        self.load(from, Need::Files)?;
        let git = self.load(to, Need::Files)?.0.git("diff-tree -r -M --no-ext-diff --no-textconv");
        git.args([if stat_only { "--stat" } else { "--patch" }, &from.tree, &to.tree]).run()
    }

    /// Returns the first `most` bytes of the patch, and whether it was cut.
    pub fn diff_up_to(&self, from: &Checkpoint, to: &Checkpoint, most: usize) -> Result<(Vec<u8>, bool)> {
        let _lock = self.lock()?;
        self.load(from, Need::Files)?;
        let git = self.load(to, Need::Files)?.0.git("diff-tree -r -M --no-ext-diff --no-textconv --patch");
        git.args([&from.tree, &to.tree]).stream(b"", |output| {
            let mut patch = Vec::new();
            Read::take(&mut *output, most as u64).read_to_end(&mut patch).at(&self.dir)?;
            Ok((patch, io::copy(output, &mut io::sink()).at(&self.dir)? > 0))
        })
    }

    /// The files that differ between the work trees.
    pub fn changes(&self, from: &Checkpoint, to: &Checkpoint) -> Result<Vec<Change>> {
        let _lock = self.lock()?;
        self.load(from, Need::Files)?;
        changes(&self.load(to, Need::Files)?.0, &from.tree, &to.tree)
    }
}

/// The user's repository that contains `dir`.
pub(crate) fn local(dir: &Path) -> Result<Repository> {
    let found = dir.canonicalize().ok().map(|dir| Repository::around(&dir)).transpose()?;
    found.flatten().ok_or_else(|| Error::NoRepository { path: dir.into() })
}

fn lacking(store: &Store, checkpoint: &Checkpoint) -> Vec<Pack> {
    let anchors = checkpoint.line.anchors.clone().filter(|_| store.dir.join(BORROWING).exists());
    let borrowed = anchors.is_some_and(|tips| store.has_commits(&Reach { tips, ..Reach::default() }));
    let is_here =
        |pack: &Pack| (pack.shared && borrowed) || store.dir.join("fetched").join(&pack.name).exists();
    checkpoint.packs.iter().filter(|pack| !is_here(pack)).cloned().collect()
}

/// Returns the manifest if the needed objects are here. Checks on every call, since borrowed objects can disappear without
/// notice.
fn ready(store: &Store, checkpoint: &Checkpoint, need: Need) -> Result<Manifest> {
    let manifest = store.manifest(&checkpoint.commit)?;
    let commits =
        manifest.repositories.iter().filter(|state| state.format == store.format).all(|state| match need {
            Need::Files => true,
            Need::Heads => store
                .has_commits(&Reach { tips: state.head.iter().cloned().collect(), ..state.reach.clone() }),
            Need::Everything => store.has_commits(&state.reach),
        });
    if commits && store.has_whole(&checkpoint.commit) {
        Ok(manifest)
    } else {
        Err(damaged("its packs lack objects"))
    }
}

pub(crate) fn changes(store: &Store, from: &str, to: &str) -> Result<Vec<Change>> {
    if !is_id(from) {
        return Err(damaged("one of its ids is not a hash"));
    }
    let output = store.git("diff-tree -r -z --name-status --no-renames").args([from, to]).run()?;
    let change = |(letter, name): (&[u8], &[u8])| {
        let kind = match letter {
            b"A" => "added",
            b"D" => "deleted",
            _ => "modified",
        };
        Change { path: text(name), kind: kind.into() }
    };
    Ok(records(&output).step_by(2).zip(records(&output).skip(1).step_by(2)).map(change).collect())
}

fn prune(store: &Store, roots: &BTreeSet<String>) -> Result<()> {
    store.write("packed-refs", &list(roots.iter().map(|id| format!("{id} refs/keep/{id}")), b'\n'))?;
    store.git("prune --expire=now").run()?;
    let dir = store.dir.join("objects/pack");
    let mut packs = Listing::of(&dir, [Path::new("")]).files;
    packs.retain(|file| {
        file.path.ends_with(b".pack") && !dir.join(path(&file.path)).with_extension("keep").exists()
    });
    // Repack only when there is much to gain. Otherwise each call would copy the whole tree.
    let largest = packs.iter().map(|file| file.size).max().unwrap_or(0);
    if packs.len() > 32 || packs.iter().map(|file| file.size).sum::<u64>() > largest + largest / 2 {
        store.git("repack -a -d -l -n -q --window=0 --no-write-bitmap-index").run()?;
    }
    Ok(())
}

/// Removes the debris of a full disk or a power cut: half-written files, and empty files that git would mistake for objects.
pub(crate) fn remove_debris(store: &Store) {
    for file in Listing::of(&store.dir, [Path::new("")]).files {
        let name = text(&file.path);
        let is_empty_object = file.size == 0 && name.starts_with("objects/") && !name.ends_with(".keep");
        if is_empty_object || name.contains("/tmp_") || name.starts_with("fast_import_crash") {
            fs::remove_file(store.dir.join(name)).ok();
        }
    }
}
