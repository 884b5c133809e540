//! Writes a checkpoint (a session's files and git state at one moment) back to disk: into a new directory when the session
//! resumes, or over the existing files when it is rewound. The objects come from the [`Vault`], the session's private git
//! directory.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::error::{At, Result};
use crate::git::{is_id, path, text};
use crate::manifest::{DIRECTORY, LINK, TreeMetadata};
use crate::place::{TreeWriter, atomically, check, parents};
use crate::repository::Repository;
use crate::state::State;
use crate::store::{Entry, Store};
use crate::vault::Need;
use crate::{Checkpoint, Progress, Vault, config};

impl Vault {
    /// Recreates the work tree and its repositories at `tree`, which must be absent or empty. The directory appears atomically,
    /// and does not depend on the vault afterwards.
    pub fn restore(&self, checkpoint: &Checkpoint, tree: &Path, progress: Progress<'_>) -> Result<()> {
        let _lock = self.lock()?;
        atomically(tree, |dir| {
            let (store, manifest) = self.load(checkpoint, Need::Everything)?;
            let mut place = TreeWriter::fresh(dir);
            place.fill(&store, &store.folder(&checkpoint.commit, "tree")?, &manifest.tree, progress)?;
            for (number, state) in manifest.repositories.iter().enumerate() {
                let repository =
                    state.create(&place.top(&state.prefix.0)?, &config::for_other_machine(&state.config))?;
                objects_of(&store, checkpoint, number, state)?.export(
                    &state.reach,
                    &[],
                    &repository.objects(),
                )?;
                if state.lfs {
                    copy_lfs(&store, checkpoint, number, &repository)?;
                }
                state.index.write(&repository, state.head.as_deref())?;
            }
            place.finish(&manifest.tree)
        })
    }

    /// Restores the agent program's own files. Files that the checkpoint does not contain are left alone.
    pub fn restore_agent_files(&self, checkpoint: &Checkpoint, agent_dir: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let (store, manifest) = self.load(checkpoint, Need::Files)?;
        let mut place = TreeWriter::live(agent_dir)?;
        place.fill(&store, &store.folder(&checkpoint.commit, "agent")?, &manifest.agent, &|_| ())?;
        place.finish(&manifest.agent)
    }

    /// Changes the files in `tree` from the checkpoint `present` to the checkpoint `to`. HEAD, index and refs are unchanged, as
    /// is any file that `present` does not contain.
    pub fn rewind(&self, to: &Checkpoint, present: &Checkpoint, tree: &Path) -> Result<()> {
        let _lock = self.lock()?;
        let now = self.load(present, Need::Files)?.1;
        let (store, mut then) = self.load(to, Need::Files)?;
        let (have, want) = (store.folder(&present.commit, "tree")?, store.folder(&to.commit, "tree")?);
        let (had_dirs, want_dirs) = (directories(&have, &now.tree), directories(&want, &then.tree));
        let files = have.iter().chain(&want).map(|entry| &entry.path);
        files.chain(&had_dirs).chain(&want_dirs).try_for_each(|name| check(name))?;
        let on_disk = |name: &[u8]| tree.join(path(name)).symlink_metadata().ok();
        let is_dir_or_absent = |name: &[u8]| on_disk(name).is_none_or(|found| found.is_dir());
        let may_change = |name: &[u8]| {
            let withheld = |name: &[u8]| now.withheld.contains(name) || then.withheld.contains(name);
            !parents(name).chain([name]).any(withheld) && parents(name).all(is_dir_or_absent)
        };
        let mut surplus: HashMap<_, _> = have.iter().map(|entry| (&entry.path, entry)).collect();
        let pairs: Vec<_> = want.iter().map(|entry| (entry, surplus.remove(&entry.path))).collect();
        for full in surplus.keys().filter(|name| may_change(name)).map(|name| tree.join(path(name))) {
            match fs::remove_file(&full) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                other => other.at(&full)?,
            }
        }
        for name in had_dirs.iter().rev().filter(|name| !want_dirs.contains(*name) && may_change(name)) {
            // This fails, as it should, if the directory still contains ignored files or a repository.
            fs::remove_dir(tree.join(path(name))).ok();
        }
        let same_mode = |name: &[u8], kind| now.tree.mode(name, kind) == then.tree.mode(name, kind);
        let to_write = pairs.into_iter().filter(|(entry, before)| match before {
            Some(before) => before != entry || !same_mode(&entry.path, entry.kind),
            None => on_disk(&entry.path).is_none(),
        });
        let to_write: Vec<_> =
            to_write.map(|pair| pair.0).filter(|entry| may_change(&entry.path)).cloned().collect();
        let changed: Vec<_> =
            had_dirs.intersection(&want_dirs).filter(|name| !same_mode(name, DIRECTORY)).collect();
        then.tree.empty.retain(|name| may_change(&name.0) && is_dir_or_absent(&name.0));
        let mut place = TreeWriter::live(tree)?;
        place.fill(&store, &to_write, &then.tree, &|_| ())?;
        for name in changed.into_iter().rev().filter(|name| may_change(name) && is_dir_or_absent(name)) {
            let full = tree.join(path(name));
            fs::set_permissions(&full, Permissions::from_mode(then.tree.mode(name, DIRECTORY))).at(&full)?;
        }
        place.finish(&then.tree)
    }
}

fn directories(files: &[Entry], shape: &TreeMetadata) -> BTreeSet<Vec<u8>> {
    let above = files.iter().flat_map(|entry| parents(&entry.path));
    above.chain(shape.empty.iter().map(AsRef::as_ref)).map(<[u8]>::to_vec).collect()
}

/// Returns the git directory with the objects of the checkpoint's repository `number`. If that repository uses another hash
/// function than the checkpoint, its objects are unpacked first.
pub(crate) fn objects_of(
    store: &Store,
    checkpoint: &Checkpoint,
    number: usize,
    state: &State,
) -> Result<Store> {
    let theirs = store.sibling(state.format)?;
    if state.format != store.format {
        let file = store.temporary(b"")?;
        store
            .git("cat-file blob")
            .args([format!("{}:foreign/{number}", checkpoint.commit)])
            .appending(&file)?
            .run()?;
        theirs.git("index-pack --stdin").reading(&file)?.run()?;
    }
    Ok(theirs)
}

pub(crate) fn is_lfs_object(name: &[u8], kind: u32) -> bool {
    let name = text(name);
    kind != LINK
        && name.get(6..).is_some_and(|id| is_id(id) && name == format!("{}/{}/{id}", &id[..2], &id[2..4]))
}

/// Adds the objects of git-lfs that `repository` lacks.
pub(crate) fn copy_lfs(
    store: &Store,
    checkpoint: &Checkpoint,
    number: usize,
    repository: &Repository,
) -> Result<()> {
    let dir = repository.lfs_objects();
    let mut objects = store.folder(&checkpoint.commit, &format!("lfs/{number}"))?;
    objects
        .retain(|object| is_lfs_object(&object.path, object.kind) && !dir.join(path(&object.path)).exists());
    TreeWriter::live(&dir)?.fill(store, &objects, &TreeMetadata::plain(), &|_| ())
}
