//! Merges the files of several checkpoints, for a task that comes after several others.
//!
//! The merge happens in the vault, on the bytes of the work trees. So it needs no repository, runs no filter or driver, and takes
//! committed and uncommitted work alike.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Result, damaged_error};
use crate::git::{is_object_id, join_terminated, lossy_string, split_at_nul};
use crate::manifest::Manifest;
use crate::store::Store;
use crate::vault::Need;
use crate::workbench::{check_version, commit_tree};
use crate::{Checkpoint, Vault};

/// Git labels each side of a conflict with the name of its branch.
const LABEL_PREFIX: &str = "task/";

/// The work of one task: what has changed from `base` to `work`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    pub name: String,
    pub base: Checkpoint,
    pub work: Checkpoint,
}

/// Whether a file's content has a conflict of [`Vault::merge`].
#[must_use]
pub fn has_conflict_markers(content: &[u8]) -> bool {
    let markers = ["<<<<<<< ", ">>>>>>> "].map(|marker| format!("{marker}{LABEL_PREFIX}"));
    content
        .split(|byte| *byte == b'\n')
        .any(|line| markers.iter().any(|marker| line.starts_with(marker.as_bytes())))
}

impl Checkpoint {
    /// Makes this the checkpoint that another session begins with, so that changed files are counted from here. With `is_provisional`,
    /// they are counted from the next checkpoint.
    #[must_use]
    pub fn into_beginning(mut self, is_provisional: bool) -> Self {
        // Without a repository of its own, a tree's origin also says which files count as tracked.
        let origin = if is_provisional && self.line.within.is_none() { "" } else { &self.tree };
        (self.line.origin, self.line.changed_before, self.files_changed) = (origin.into(), 0, 0);
        self
    }
}

impl Vault {
    /// Imports the fetched packs of a checkpoint, for a later [`Self::merge`].
    pub fn import(&self, checkpoint: &Checkpoint) -> Result<()> {
        let _lock = self.lock()?;
        self.load(checkpoint, Need::Files).map(drop)
    }

    /// Merges `sides` into `tree`, which has the files of `first`, the work of the task `name`. Returns the paths that conflict. Text
    /// files among them have markers.
    pub fn merge(
        &self,
        (name, first): (&str, &Checkpoint),
        sides: &[Side],
        tree: &Path,
    ) -> Result<Vec<String>> {
        let (merged, conflicts) = {
            let _lock = self.lock()?;
            let (store, mut manifest) = self.load(first, Need::Files)?;
            check_version(&store.git("version").run_to_string()?)?;
            let (mut files, mut conflicts) = (first.tree.clone(), BTreeSet::new());
            for (merged_before, side) in sides.iter().enumerate() {
                self.load(&side.base, Need::Files)?;
                manifest.tree.absorb(self.load(&side.work, Need::Files)?.1.tree);
                let ours = if merged_before == 0 { name.into() } else { format!("{name}+{merged_before}") };
                files = merge_trees(&store, (&ours, &files), side, &mut conflicts)?;
            }
            (with_files(&store, first, &files, &manifest)?, conflicts)
        };
        self.rewind(&merged, first, tree)?;
        Ok(conflicts.into_iter().collect())
    }
}

/// Returns the id of the merged tree.
fn merge_trees(
    store: &Store,
    (name, ours): (&str, &str),
    side: &Side,
    conflicts: &mut BTreeSet<String>,
) -> Result<String> {
    let base = commit_tree(store, &side.base.tree, &[])?;
    // An earlier task can have had the same name.
    let their_name = if side.name == name { format!("{name}.2") } else { side.name.clone() };
    let labels = [name, &their_name].map(|name| format!("{LABEL_PREFIX}{name}"));
    for (label, tree) in labels.iter().zip([ours, &side.work.tree]) {
        store
            .git("update-ref")
            .args([format!("refs/heads/{label}"), commit_tree(store, tree, &[&base])?])
            .run()?;
    }
    let output = store
        .git("merge-tree --write-tree --name-only --no-messages -z")
        .args(&labels)
        .accept_exit_code(1)
        .run();
    for label in labels {
        store.git("update-ref -d").args([format!("refs/heads/{label}")]).run()?;
    }
    let output = output?;
    let mut records = split_at_nul(&output).map(lossy_string);
    let tree =
        records.next().filter(|id| is_object_id(id)).ok_or_else(|| damaged_error("git cannot merge it"))?;
    conflicts.extend(records);
    Ok(tree)
}

/// A checkpoint like `first` with other files, which exists only in this store.
fn with_files(store: &Store, first: &Checkpoint, files: &str, manifest: &Manifest) -> Result<Checkpoint> {
    let json = serde_json::to_vec(manifest).map_err(|error| damaged_error(error.to_string()))?;
    let manifest = lossy_string(store.git("hash-object -w --stdin").run_with_input(&json)?.trim_ascii());
    let entries = [format!("100644 blob {manifest}\tmanifest"), format!("040000 tree {files}\ttree")];
    let top = lossy_string(store.git("mktree -z").run_with_input(&join_terminated(entries, 0))?.trim_ascii());
    Ok(Checkpoint { commit: commit_tree(store, &top, &[])?, tree: files.into(), ..first.clone() })
}
