//! Writes a checkpoint back to disk. A checkpoint holds the files and git repositories of a coding agent's session at one moment.
//! It is written into a new directory when the session resumes, or over the existing files when the session is rewound to an
//! earlier checkpoint.
//!
//! The data comes from the [`Vault`], the session's private storage for git objects. The vault has one [`Store`] (a git
//! directory) for each object format, SHA-1 or SHA-256. A checkpoint is a commit in a store, and its manifest describes what git
//! does not record, such as permissions. The commit has the folders `tree` (the session's work tree) and `agent` (the coding
//! agent's own files). The manifest has a field of the same name for each.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::beside::on_disk;
use crate::checkout::{Checkout, Destination};
use crate::delivery::Start;
use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, is_object_id, lossy_string};
use crate::manifest::{DIRECTORY, LINK, TreeMetadata};
use crate::repository::Repository;
use crate::sparse::Side;
use crate::state::RepositoryState;
use crate::store::{Entry, Store};
use crate::tree_writer::{TreeWriter, ancestors, check_path_allowed, create_directory_atomically};
use crate::vault::Need;
use crate::{Checkpoint, Progress, SharedHistory, Vault, config};

impl Vault {
    /// Recreates the work tree and its repositories at `tree`, which must be absent or empty. The directory appears atomically,
    /// and does not depend on the vault afterwards.
    pub fn restore(&self, checkpoint: &Checkpoint, tree: &Path, progress: Progress<'_>) -> Result<()> {
        self.restore_sharing(checkpoint, tree, None, progress)
    }

    /// Like [`Self::restore`], but the repositories get no copy of what `shared` has. The vault must [share](Self::share_from) it too.
    pub fn restore_sharing(
        &self,
        checkpoint: &Checkpoint,
        destination: impl Into<Destination>,
        shared: Option<&SharedHistory>,
        progress: Progress<'_>,
    ) -> Result<()> {
        let destination = &destination.into();
        let tree = &destination.tree;
        let _lock = self.lock()?;
        let parent = || Some(tree.parent()?.canonicalize().ok()?.join(tree.file_name()?));
        let final_tree = tree
            .canonicalize()
            .ok()
            .or_else(parent)
            .map_or_else(|| std::path::absolute(tree), Ok)
            .with_path(tree)?;
        create_directory_atomically(tree, |dir| {
            let (store, manifest) = self.load(checkpoint, Need::Everything)?;
            let files = &store.list_folder(&checkpoint.commit, "tree")?;
            let (mut writer, written) = Checkout { root: dir, destination, files, metadata: &manifest.tree }
                .write_from(&store, progress)?;
            let mut states: Vec<_> = manifest.repositories.iter().enumerate().collect();
            states.sort_by_key(|(_, state)| state.link.is_some());
            let mut created: Vec<(&RepositoryState, Repository)> = Vec::new();
            for (repository_number, state) in states {
                let root = writer.create_repository_root(&state.prefix.0)?;
                let main = state.link.as_ref().and_then(|link| {
                    Some(link)
                        .zip(created.iter().find(|(main, _)| main.prefix == link.main && main.link.is_none()))
                });
                let (repository, mut known) = match main {
                    Some((link, (main_state, main))) => {
                        let finally = |path: &Path| final_tree.join(path.strip_prefix(dir).unwrap_or(path));
                        (link.create(state, main, &root, finally)?, main_state.reach.tips.clone())
                    }
                    // Only some settings are safe to accept from the machine that took the checkpoint.
                    None => (
                        state.create_repository(&root, &config::for_other_machine(&state.config))?,
                        Vec::new(),
                    ),
                };
                // A partial clone needs its objects in packs that are marked as incomplete.
                if let Some(shared) =
                    shared.filter(|_| main.is_none() && state.format == store.format && !state.reach.partial)
                {
                    known = store.shared_tips(&state.reach);
                    if !known.is_empty() {
                        shared.give_to(&repository.objects_dir())?;
                    }
                }
                let objects = repository_objects(&store, checkpoint, repository_number, state)?;
                objects.export_pack(&state.reach, &known, &repository.objects_dir())?;
                if state.lfs {
                    copy_lfs(&store, checkpoint, repository_number, &repository)?;
                }
                state.index.write(&repository, state.head.as_deref(), &written, &state.prefix.0)?;
                created.push((state, repository));
            }
            if let Some((_, top)) = created.iter().find(|(state, _)| state.prefix.0.is_empty()) {
                Start::of(&store, checkpoint)?.write(top)?;
            }
            writer.finish(&manifest.tree)
        })
    }

    /// Restores the files that the coding agent keeps for itself, such as its transcripts. Files that the checkpoint does not
    /// contain are left alone.
    pub fn restore_agent_files(&self, checkpoint: &Checkpoint, agent_dir: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let (store, manifest) = self.load(checkpoint, Need::Files)?;
        let mut writer = TreeWriter::for_directory_in_use(agent_dir)?;
        writer.write_entries(
            &store,
            &store.list_folder(&checkpoint.commit, "agent")?,
            &manifest.agent,
            &|_| (),
        )?;
        writer.finish(&manifest.agent)
    }

    /// Changes the files in `tree` from the checkpoint `current` to the checkpoint `target`. Git's HEAD, index and refs are left
    /// alone, and so is any existing file that `current` does not contain.
    pub fn rewind(&self, target: &Checkpoint, current: &Checkpoint, tree: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let tree = &tree.canonicalize().with_path(tree)?;
        let current_manifest = self.load(current, Need::Files)?.1;
        let (store, mut target_manifest) = self.load(target, Need::Files)?;
        let mut left_alone = &current_manifest.withheld | &target_manifest.withheld;
        left_alone.extend(current_manifest.encrypted.union(&target_manifest.encrypted).cloned());
        let current_files = store.list_folder(&current.commit, "tree")?;
        // The sparse checkout stays as it is, so what it has gained since must not be deleted.
        let target_tree = Side { tree: &target.tree, repositories: &target_manifest.repositories }
            .widened_to(Side { tree: &current.tree, repositories: &current_manifest.repositories }, &store)?;
        let target_files = Vec::from_iter(store.files(&target_tree)?.into_values());
        let (current_dirs, target_dirs) = (
            list_directories(&current_files, &current_manifest.tree),
            list_directories(&target_files, &target_manifest.tree),
        );
        let files = current_files.iter().chain(&target_files).map(|entry| &entry.path);
        files.chain(&current_dirs).chain(&target_dirs).try_for_each(|name| check_path_allowed(name))?;
        let metadata_on_disk = |name: &[u8]| on_disk(tree, name).symlink_metadata().ok();
        let is_dir_or_absent = |name: &[u8]| metadata_on_disk(name).is_none_or(|found| found.is_dir());
        let is_changeable = |name: &[u8]| {
            // A path is withheld if its content was left out when the checkpoint was taken. Such a path is left alone, and so
            // are a path below a file or a symlink, and a file whose plain text no checkpoint has.
            !ancestors(name).chain([name]).any(|name| left_alone.contains(name))
                && ancestors(name).all(is_dir_or_absent)
        };
        let mut to_delete: HashMap<_, _> = current_files.iter().map(|entry| (&entry.path, entry)).collect();
        // Pair each target file with its current version, if any. This leaves in `to_delete` only the files that `target` lacks.
        let target_and_current_entries: Vec<_> =
            target_files.iter().map(|entry| (entry, to_delete.remove(&entry.path))).collect();
        for full_path in to_delete.keys().filter(|name| is_changeable(name)).map(|name| on_disk(tree, name)) {
            match fs::remove_file(&full_path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                other => other.with_path(&full_path)?,
            }
        }
        for name in
            current_dirs.iter().rev().filter(|name| !target_dirs.contains(*name) && is_changeable(name))
        {
            // This fails, as it should, if the directory still contains ignored files or a repository.
            fs::remove_dir(on_disk(tree, name)).ok();
        }
        let same_mode = |name: &[u8], kind| {
            current_manifest.tree.permissions_of(name, kind)
                == target_manifest.tree.permissions_of(name, kind)
        };
        let to_write = target_and_current_entries.into_iter().filter(|(entry, before)| match before {
            Some(before) => before != entry || !same_mode(&entry.path, entry.mode),
            None => metadata_on_disk(&entry.path).is_none(),
        });
        let to_write: Vec<_> =
            to_write.map(|pair| pair.0).filter(|entry| is_changeable(&entry.path)).cloned().collect();
        let dirs_with_new_mode: Vec<_> =
            current_dirs.intersection(&target_dirs).filter(|name| !same_mode(name, DIRECTORY)).collect();
        // `empty` lists the empty directories to create.
        target_manifest.tree.empty.retain(|name| is_changeable(&name.0) && is_dir_or_absent(&name.0));
        let mut writer = TreeWriter::for_directory_in_use(tree)?;
        writer.write_entries(&store, &to_write, &target_manifest.tree, &|_| ())?;
        for name in
            dirs_with_new_mode.into_iter().rev().filter(|name| is_changeable(name) && is_dir_or_absent(name))
        {
            let full_path = on_disk(tree, name);
            fs::set_permissions(
                &full_path,
                Permissions::from_mode(target_manifest.tree.permissions_of(name, DIRECTORY)),
            )
            .with_path(&full_path)?;
        }
        writer.finish(&target_manifest.tree)
    }
}

/// Returns all directories that contain one of `files`, and the empty directories in `metadata`.
fn list_directories(files: &[Entry], metadata: &TreeMetadata) -> BTreeSet<Vec<u8>> {
    let parent_dirs = files.iter().flat_map(|entry| ancestors(&entry.path));
    parent_dirs.chain(metadata.empty.iter().map(AsRef::as_ref)).map(<[u8]>::to_vec).collect()
}

/// Returns the store that holds the objects of one of the checkpoint's repositories. `repository_number` is its position in the
/// manifest. If the repository's object format differs from the checkpoint's, the checkpoint holds the objects as a pack file
/// in its folder `foreign`. That file is first imported into the store for the repository's format.
pub(crate) fn repository_objects(
    store: &Store,
    checkpoint: &Checkpoint,
    repository_number: usize,
    state: &RepositoryState,
) -> Result<Store> {
    let repository_store = store.for_object_format(state.format)?;
    if state.format != store.format {
        let file = store.create_temporary_file(b"")?;
        store
            .git("cat-file blob")
            .args([format!("{}:foreign/{repository_number}", checkpoint.commit)])
            .append_stdout_to(&file)?
            .run()?;
        repository_store.git("index-pack --stdin").stdin_from(&file)?.run()?;
    }
    Ok(repository_store)
}

/// Whether a file can be a Git LFS object: its git mode `kind` is not that of a symlink, and its path is `ab/cd/ID`, where the
/// object id `ID` starts with `abcd`.
pub(crate) fn is_lfs_object(name: &[u8], kind: u32) -> bool {
    let name = lossy_string(name);
    kind != LINK
        && name
            .get(6..)
            .is_some_and(|id| is_object_id(id) && name == format!("{}/{}/{id}", &id[..2], &id[2..4]))
}

/// Copies into `repository` the Git LFS objects of the checkpoint that it lacks.
pub(crate) fn copy_lfs(
    store: &Store,
    checkpoint: &Checkpoint,
    repository_number: usize,
    repository: &Repository,
) -> Result<()> {
    let dir = repository.lfs_objects_dir();
    let mut objects = store.list_folder(&checkpoint.commit, &format!("lfs/{repository_number}"))?;
    objects.retain(|object| {
        is_lfs_object(&object.path, object.mode) && !dir.join(bytes_to_path(&object.path)).exists()
    });
    TreeWriter::for_directory_in_use(&dir)?.write_entries(
        store,
        &objects,
        &TreeMetadata::with_default_permissions(),
        &|_| (),
    )
}
