//! The *vault* is the directory on this machine that holds the git objects of one session's checkpoints. A checkpoint is stored
//! as a git commit, with a *manifest* that holds the metadata, and is transferred as git packs. This file finds out which packs
//! are missing, imports fetched packs, prunes unneeded objects and compares checkpoints.
//!
//! *Shared packs* hold the committed history that all sessions of a project have in common. Instead of importing them, a vault
//! can *borrow* that history from a local repository, through git's alternates.
//!
//! A [`Store`] is a bare git repository inside the vault. There is one for each object format, SHA-1 or SHA-256.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::delivery::{DERIVED, Work};
use crate::error::{Error, Result, WithPath, damaged_error};
use crate::git::{bytes_to_path, is_object_id, join_terminated, lossy_string, split_at_nul};
use crate::history::without_tips;
use crate::index::TrackedPaths;
use crate::manifest::Manifest;
use crate::repository::Repository;
use crate::sparse::Side;
use crate::state::RepositoryState;
use crate::store::{Format, Store};
use crate::survey::{LeftOutReason, Listing, Survey};
use crate::{Change, Checkpoint, Pack, PackDir, ReachableObjects, pack};

/// The name of a marker file in a store. While it exists, the store is allowed to use borrowed objects instead of the shared
/// packs.
const BORROWING_MARKER: &str = "borrowing";
/// Its content if the repository is shallow or partial, and so can have a commit without what that refers to.
const INCOMPLETE: &[u8] = b"incomplete";

/// The checkpoint objects of one session. A file lock serialises all calls, also those of other processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vault {
    pub(crate) dir: PathBuf,
}

/// How much of a checkpoint an operation needs.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    /// Only the files.
    Files,
    /// The files, and the history of `HEAD` in each of the checkpoint's repositories.
    Heads,
    /// The files, and the history of all refs.
    Everything,
}

/// How a comparison treats the files that the later checkpoint has removed from its sparse checkout.
#[derive(Clone, Copy)]
pub(crate) enum Skipped {
    /// As `pull` does.
    Kept,
    /// As a check sees them.
    Deleted,
}

pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file would not release the lock while a forked child process still has the file open.
        self.0.unlock().ok();
    }
}

impl Vault {
    /// Opens the vault in `dir`, and creates the directory if it is missing.
    pub fn open(dir: &Path) -> Result<Self> {
        if let Some(parent) = dir.parent() {
            fs::create_dir_all(parent).with_path(parent)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir.join("packs")).with_path(dir)?;
        Ok(Self { dir: dir.canonicalize().with_path(dir)? })
    }

    /// The path of a pack's file. [`Self::take`], which creates a checkpoint, writes new packs there, and the caller puts
    /// fetched packs there. The caller is responsible for deleting the file.
    pub fn pack_path(&self, pack: &Pack) -> PathBuf {
        pack::path_of(&self.dir, &pack.name)
    }

    pub(crate) fn lock(&self) -> Result<Lock> {
        Self::open(&self.dir)?;
        let file = File::create(self.dir.join("lock")).with_path(&self.dir)?;
        file.lock().with_path(&self.dir)?;
        // Remove the temporary files that a killed process may have left.
        fs::remove_dir_all(self.dir.join("scratch")).ok();
        Ok(Lock(file))
    }

    /// Borrows objects from a local repository, so that the shared packs need not be fetched. That is enough for [`Self::patches`],
    /// and for [`Self::pull`], which copies the session's work to a branch of the user's repository.
    ///
    /// [`Self::restore`] recreates the whole work tree, and needs every branch of the checkpoint. If the local repository lacks
    /// one, `restore` fails with [`Error::MissingPack`]. From then on, [`Self::missing_packs`] includes the shared packs.
    pub fn borrow_from(&self, repository: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let repository = find_user_repository(repository)?;
        let is_incomplete =
            repository.is_partial_clone() || repository.objects_dir().with_file_name("shallow").exists();
        let store = Store::open(&self.dir, repository.format)?;
        store.add_alternate(&repository.objects_dir())?;
        if repository.top.join(".gitmodules").exists() {
            // Scan the work tree, only because the scan makes the store borrow from each submodule that it finds.
            // A failure is harmless; it only means that more packs have to be fetched.
            Survey::scan(&repository.top.clone(), Some(repository), TrackedPaths::new(), &[], &store, false)
                .ok();
        }
        store.write(BORROWING_MARKER, if is_incomplete { INCOMPLETE } else { b"" })
    }

    /// Call this once the [missing packs](Self::missing_packs) are fetched. Returns false if a borrowed shallow or partial clone does
    /// not replace the shared packs. The vault then borrows no more, and needs those of all its checkpoints.
    pub fn confirm_borrowed(&self, checkpoint: &Checkpoint) -> Result<bool> {
        let _lock = self.lock()?;
        let store = self.open_store_for(checkpoint)?;
        let anchors = checkpoint.line.anchors.as_deref().unwrap_or_default();
        let has_new_objects = |state: &RepositoryState| {
            let tips = state.head.iter().cloned().collect();
            without_tips(&ReachableObjects { tips, partial: false, ..state.reach.clone() }, anchors)
                .is_none_or(|new| store.walk(store.git("rev-list --objects --quiet"), &new, anchors).is_ok())
        };
        let is_enough = || {
            !packs_to_import(&store, checkpoint).iter().any(|pack| pack.shared)
                && self
                    .load(checkpoint, Need::Heads)
                    .is_ok_and(|(_, manifest)| manifest.repositories.iter().all(has_new_objects))
        };
        if !borrows_incomplete(&store) || is_enough() {
            return Ok(true);
        }
        // Its commits would pass for whole ones.
        fs::remove_dir_all(&store.dir).with_path(&store.dir).map(|()| false)
    }

    /// Reads the checkpoint's shared packs in `packs` from now on, instead of importing them.
    pub fn share_from(&self, packs: &PackDir, checkpoint: &Checkpoint) -> Result<()> {
        let _lock = self.lock()?;
        self.open_store_for(checkpoint)?.share_from(packs)
    }

    /// The packs that the caller must fetch to [`Self::pack_path`] before it uses the checkpoint. Packs whose file is already
    /// there are left out.
    pub fn missing_packs(&self, checkpoint: &Checkpoint) -> Vec<Pack> {
        let needed = self.lock().and_then(|_lock| {
            let store = self.open_store_for(checkpoint)?;
            let packs = packs_to_import(&store, checkpoint);
            Ok(
                if packs.is_empty() || read_manifest_if_complete(&store, checkpoint, Need::Everything).is_ok()
                {
                    Vec::new()
                } else {
                    packs
                },
            )
        });
        let mut packs = needed.unwrap_or_else(|_| checkpoint.packs.clone());
        packs.retain(|pack| !self.pack_path(pack).metadata().is_ok_and(|file| file.len() == pack.bytes));
        packs
    }

    /// Opens the store that has the checkpoint's object format, after checking that the ids in the checkpoint are well-formed.
    pub(crate) fn open_store_for(&self, checkpoint: &Checkpoint) -> Result<Store> {
        let ids =
            checkpoint.packs.iter().map(|pack| &pack.name).chain([&checkpoint.commit, &checkpoint.tree]);
        // The *lineage* is the data that each checkpoint passes to the next. Its `within` is set if the session works in a
        // subdirectory of a repository. Its `anchors` are commit ids (see `packs_to_import`).
        let lineage = &checkpoint.line;
        let enclosing_repository_head = lineage.within.iter().flat_map(|within| &within.head);
        if !ids
            .chain(enclosing_repository_head)
            .chain(lineage.anchors.iter().flatten())
            .all(|id| is_object_id(id))
        {
            return Err(damaged_error("one of its ids is not a hash"));
        }
        Store::open(&self.dir, Format::of_object_id(&checkpoint.commit))
    }

    /// Imports what has been fetched of a checkpoint's files, so that [`Self::missing_packs`] counts it for other checkpoints.
    pub fn import_files(&self, checkpoint: &Checkpoint) -> Result<()> {
        let _lock = self.lock()?;
        self.load(checkpoint, Need::Files).map(drop)
    }

    /// Imports the fetched packs, unless the needed objects are already here.
    pub(crate) fn load(&self, checkpoint: &Checkpoint, need: Need) -> Result<(Store, Manifest)> {
        let store = self.open_store_for(checkpoint)?;
        let import_and_read = || {
            packs_to_import(&store, checkpoint).iter().try_for_each(|pack| self.import_pack(&store, pack))?;
            read_manifest_if_complete(&store, checkpoint, need)
        };
        let manifest =
            match read_manifest_if_complete(&store, checkpoint, need).or_else(|_| import_and_read()) {
                // If the store was borrowing, the borrowed objects were not enough. Stop borrowing, and try again with the shared
                // packs.
                Err(Error::Git { .. } | Error::Damaged { .. })
                    if fs::remove_file(store.dir.join(BORROWING_MARKER)).is_ok() =>
                {
                    import_and_read()
                }
                other => other,
            }?;
        Ok((store, manifest))
    }

    pub(crate) fn import_pack(&self, store: &Store, pack: &Pack) -> Result<()> {
        let file = self.pack_path(pack);
        let discard_pack = || {
            fs::remove_file(&file).ok();
            Err(Error::MissingPack { name: pack.name.clone() })
        };
        if pack::read_name_and_length(&file, store.format).ok() != Some((pack.name.clone(), pack.bytes)) {
            return discard_pack();
        }
        // `git index-pack` verifies the pack's checksum, and a pack that it rejects is discarded. The exception is an unresolved
        // delta: then the pack itself is intact, but the store lacks an object on which the pack builds.
        // `--keep` creates a `.keep` file, which protects the imported pack from pruning.
        match store
            .git("index-pack --stdin --fix-thin --keep")
            .with_timeout(crate::git::LONG_TIMEOUT)
            .stdin_from(&file)?
            .run()
            .inspect_err(|_| remove_debris(store))
        {
            Err(Error::Git { stderr_text, .. }) if !stderr_text.contains("unresolved delta") => {
                discard_pack()
            }
            other => other.and_then(|_| store.write(&format!("fetched/{}", pack.name), b"")),
        }
    }

    /// Deletes the locally created objects that none of the checkpoints in `keep` needs.
    pub fn prune(&self, keep: &[&Checkpoint]) -> Result<()> {
        let _lock = self.lock()?;
        for format in
            [Format::Sha1, Format::Sha256].into_iter().filter(|format| self.dir.join(format.name()).exists())
        {
            let store = Store::open(&self.dir, format)?;
            // A checkpoint needs other objects besides its own commit. `floor` is the commit of the latest full checkpoint, which
            // is one that reuses no earlier checkpoint's packs. `origin` is the tree against which changed files are counted.
            let roots = keep.iter().flat_map(|kept| {
                let line = &kept.line;
                [&kept.commit, &line.floor, &line.origin, &line.origin_commit].into_iter().chain(&line.first)
            });
            // A restore of it may be about to begin.
            let derived = fs::read_to_string(store.dir.join(DERIVED)).ok();
            let roots = roots.chain(&derived);
            let mut roots = store.existing_ids(
                roots.filter(|id| id.len() == format.id_hex_digits() && is_object_id(id)),
                None,
            )?;
            if prune_store(&store, &roots).is_err() {
                // Git fails if a checkpoint refers to a tree that has been deleted from the borrowed repository. Such a
                // checkpoint is unusable until it is fetched again, so retry without it.
                remove_debris(&store);
                roots.retain(|id| store.has_with_all_files(id));
                prune_store(&store, &roots)?;
            }
        }
        Ok(())
    }

    /// Loads two checkpoints, and returns the trees to compare. They lack what is not delivered.
    pub(crate) fn load_pair(
        &self,
        from: &Checkpoint,
        to: &Checkpoint,
        skipped: Skipped,
    ) -> Result<(Store, [String; 2])> {
        // After a restore, only the packs of the later checkpoint may have the earlier.
        let (store, _) = self.load(to, Need::Files)?;
        self.load(from, Need::Files)?;
        let (earlier, later) = (Work::read(&store, from)?, Work::read(&store, to)?);
        let (old_files, new_files) = (earlier.delivered_files()?, later.delivered_files()?);
        let old = Side { tree: &old_files, repositories: &earlier.manifest.repositories };
        let new = Side { tree: &new_files, repositories: &later.manifest.repositories };
        let old_tree = old.widened_to(new, &store)?;
        let new_tree = match skipped {
            Skipped::Kept => new.widened_to(old, &store)?,
            Skipped::Deleted => new_files.clone(),
        };
        let new_tree = later.without_idle_changes(&old_tree, &new_tree)?;
        let trees = [(old_tree, new), (new_tree, old)]
            .map(|(tree, other)| crate::linked::with_fresh_worktrees(&store, &tree, other.repositories));
        // The files of the worktree with the work get the paths that they are pulled under, unless that would hide other changes.
        if let Some(worktree) = to.worktree()
            && changed_files(&store, &trees[0], &trees[1])?
                .iter()
                .all(|change| change.path.starts_with(worktree))
        {
            let inside = |tree: &String| {
                store
                    .git("rev-parse -q --verify")
                    .args([format!("{tree}:{worktree}")])
                    .run_to_optional_string()
            };
            if let Some(inner) = inside(&trees[0])?.zip(inside(&trees[1])?) {
                return Ok((store, inner.into()));
            }
        }
        Ok((store, trees))
    }

    /// The delivered files that differ between the work trees of two checkpoints.
    pub fn changed_files(&self, from: &Checkpoint, to: &Checkpoint) -> Result<Vec<Change>> {
        self.patches(from, to)?.changed_files()
    }
}

/// Names what a first checkpoint of `tree` would leave out, as far as that is known without reading any file.
pub fn would_leave_out(tree: &Path) -> Result<Vec<String>> {
    let (tree, scratch) = (tree.canonicalize().with_path(tree)?, tempfile::tempdir().with_path(tree)?);
    let repository = Repository::find_enclosing(&tree)?;
    let store = Store::open(
        scratch.path(),
        repository.as_ref().map_or(Format::Sha1, |repository| repository.format),
    )?;
    let Listing { files, left_out, .. } =
        Survey::scan(&tree, repository, TrackedPaths::new(), &[], &store, false)?.listing;
    let too_large =
        files.into_iter().filter(|file| file.size > crate::FILE_BYTES_MAX && file.committed.is_none());
    let all = too_large.map(|file| (LeftOutReason::TooLarge, file.path)).chain(left_out);
    Ok(all.map(|(why, name)| format!("{} ({})", lossy_string(&name), why.description())).collect())
}

/// The user's repository that contains `dir`.
pub(crate) fn find_user_repository(dir: &Path) -> Result<Repository> {
    let found = dir.canonicalize().ok().map(|dir| Repository::find_enclosing(&dir)).transpose()?;
    found.flatten().ok_or_else(|| Error::NoRepository { path: dir.into() })
}

/// The checkpoint's packs that the store has not imported, except for shared packs that borrowing makes unnecessary.
pub(crate) fn packs_to_import(store: &Store, checkpoint: &Checkpoint) -> Vec<Pack> {
    // A checkpoint lists a few *anchor* commits. If a borrowed repository has them all, the work tree and `HEAD` can be restored
    // without the shared packs.
    let anchors = checkpoint.line.anchors.clone().filter(|_| store.dir.join(BORROWING_MARKER).exists());
    let has_anchors = anchors.is_some_and(|tips| {
        if borrows_incomplete(store) {
            store.existing_ids(&tips, None).is_ok_and(|found| found.len() == tips.len())
        } else {
            store.has_commits(&ReachableObjects { tips, ..ReachableObjects::default() })
        }
    });
    let is_here = |pack: &Pack| (pack.shared && has_anchors) || has_pack(store, pack);
    checkpoint.packs.iter().filter(|pack| !is_here(pack)).cloned().collect()
}

fn borrows_incomplete(store: &Store) -> bool {
    fs::read(store.dir.join(BORROWING_MARKER)).is_ok_and(|content| content == INCOMPLETE)
}

fn has_pack(store: &Store, pack: &Pack) -> bool {
    (pack.shared && store.shared().has_objects_of(pack))
        || store.dir.join("fetched").join(&pack.name).exists()
}

/// Returns the manifest if the store has the needed objects. The result is not cached, since borrowed objects can disappear
/// without notice.
fn read_manifest_if_complete(store: &Store, checkpoint: &Checkpoint, need: Need) -> Result<Manifest> {
    let manifest = store.read_manifest(&checkpoint.commit)?;
    // A repository's `reach` describes the objects that are reachable from all its refs.
    let has_commits =
        manifest.repositories.iter().filter(|repository| repository.format == store.format).all(
            |repository| match need {
                Need::Files => true,
                Need::Heads => store.has_commits(&ReachableObjects {
                    tips: repository.head.iter().cloned().collect(),
                    ..repository.reach.clone()
                }),
                Need::Everything => store.has_commits(&repository.reach),
            },
        );
    // Looking for each file takes long in a large tree.
    let has_all_packs =
        !checkpoint.packs.is_empty() && checkpoint.packs.iter().all(|pack| has_pack(store, pack));
    if has_commits && (has_all_packs || store.has_with_all_files(&checkpoint.commit)) {
        Ok(manifest)
    } else {
        Err(damaged_error("its packs lack objects"))
    }
}

/// The arguments that keep the notes about a merge's conflicts out of a comparison.
pub(crate) fn only_work() -> [String; 2] {
    ["--".into(), format!(":(exclude){}", crate::merge::conflicts::DIRECTORY)]
}

pub(crate) fn changed_files(store: &Store, from: &str, to: &str) -> Result<Vec<Change>> {
    if !is_object_id(from) {
        return Err(damaged_error("one of its ids is not a hash"));
    }
    let output =
        store.git("diff-tree -r -z --name-status --no-renames").args([from, to]).args(only_work()).run()?;
    let change = |(letter, name): (&[u8], &[u8])| {
        let kind = match letter {
            b"A" => "added",
            b"D" => "deleted",
            _ => "modified",
        };
        Change { path: lossy_string(name), kind: kind.into() }
    };
    Ok(split_at_nul(&output).step_by(2).zip(split_at_nul(&output).skip(1).step_by(2)).map(change).collect())
}

fn prune_store(store: &Store, roots: &BTreeSet<String>) -> Result<()> {
    store.write(
        "packed-refs",
        &join_terminated(roots.iter().map(|id| format!("{id} refs/keep/{id}")), b'\n'),
    )?;
    store.git("prune --expire=now").run()?;
    let dir = store.dir.join("objects/pack");
    let mut packs = Listing::scan(&dir, [Path::new("")]).files;
    packs.retain(|file| {
        file.path.ends_with(b".pack") && !dir.join(bytes_to_path(&file.path)).with_extension("keep").exists()
    });
    // Repack only if there are many packs, or the smaller packs add up to more than half of the largest. Repacking on every
    // call would copy the whole work tree each time.
    let largest = packs.iter().map(|file| file.size).max().unwrap_or(0);
    if packs.len() > 32 || packs.iter().map(|file| file.size).sum::<u64>() > largest + largest / 2 {
        store.git("repack -a -d -l -n -q --window=0 --no-write-bitmap-index").run()?;
    }
    Ok(())
}

/// Removes the debris of a full disk or a power cut: half-written files, and empty files that git would mistake for objects.
pub(crate) fn remove_debris(store: &Store) {
    for file in Listing::scan(&store.dir, [Path::new("")]).files {
        let name = lossy_string(&file.path);
        let is_empty_object = file.size == 0 && name.starts_with("objects/") && !name.ends_with(".keep");
        if is_empty_object || name.contains("/tmp_") || name.starts_with("fast_import_crash") {
            fs::remove_file(store.dir.join(name)).ok();
        }
    }
}
