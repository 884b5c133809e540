//! What a session was given besides committed files. None of it is the session's work, so it is neither delivered nor refused.
//!
//! For a checkpoint this follows from the session's first checkpoint. A work tree has no checkpoints at hand, and keeps a note in `.git`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::conversions::Conversions;
use super::place::{indexed_version, is_masked, is_sparse};
use super::setup::{read_note, write_note};
use super::stage::{Difference, absent, entries_at};
use crate::Checkpoint;
use crate::error::Result;
use crate::git::{bytes_to_path, is_object_id};
use crate::manifest::{ByteString, DIRECTORY, Manifest, TreeMetadata};
use crate::merge::conflicts;
use crate::repository::Repository;
use crate::state::RepositoryState;
use crate::store::Store;

const NOTE: &str = "start";

/// All paths are from the top of the tree.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Start {
    /// The commit of the top repository.
    pub(super) head: Option<String>,
    /// The carried files that git ignores.
    pub(super) ignored: BTreeSet<ByteString>,
    /// The carried files that git tracks, such as one with an edit that the index hides.
    pub(super) tracked: BTreeSet<ByteString>,
    /// The folders that are repositories.
    pub(super) repositories: BTreeSet<ByteString>,
    /// The ids of the contents of all these, and of the staged files. [`Self::read`] leaves them to [`Self::ids`].
    ids: BTreeMap<ByteString, String>,
    pub(super) is_from_checkpoint: bool,
    /// A note does not have this.
    #[serde(skip)]
    pub(super) files: Option<FirstFiles>,
}

pub(super) struct FirstFiles {
    /// A name for git, and no id.
    pub(super) tree: String,
    pub(super) metadata: TreeMetadata,
    staged: Vec<ByteString>,
}

impl Start {
    /// What [`Self::write`] needs.
    pub(crate) fn of(store: &Store, checkpoint: &Checkpoint) -> Result<Self> {
        Self::read(store, checkpoint)?.with_ids(store)
    }

    pub(super) fn read<'c>(store: &Store, checkpoint: &'c Checkpoint) -> Result<Self> {
        let line = &checkpoint.line;
        let read = |commit: &'c str| {
            Some((commit, is_object_id(commit).then(|| store.read_manifest(commit))?.ok()?))
        };
        let (commit, manifest) = match read(line.first_commit()).or_else(|| read(&line.floor)) {
            Some(found) => found,
            None => (checkpoint.commit.as_str(), store.read_manifest(&checkpoint.commit)?),
        };
        let carried = manifest.carried.clone();
        let mut start = Self::of_files(store, format!("{commit}:tree"), manifest)?;
        if !line.floor.is_empty() && commit != line.first_commit() {
            // A later checkpoint stands in. What it carries is still kept out of commits, but the rest may be the session's work.
            start.repositories.clear();
            start.tracked.retain(|path| carried.contains(path));
        }
        Ok(Self { is_from_checkpoint: true, ..start })
    }

    pub(super) fn of_files(store: &Store, tree: String, manifest: Manifest) -> Result<Self> {
        let Manifest { repositories, mut carried, tree: metadata, .. } = manifest;
        // The notes on a merge go away with its conflicts.
        carried.retain(|path| !bytes_to_path(&path.0).starts_with(conflicts::DIRECTORY));
        let mut start = Self { ignored: carried, ..Self::default() };
        let mut staged = Vec::new();
        for state in &repositories {
            if let Some(folder) = state.prefix.0.strip_suffix(b"/") {
                start.repositories.insert(ByteString(folder.into()));
            } else if state.format == store.format {
                start.head.clone_from(&state.head);
                staged.extend(state.index.staged.keys().cloned());
            }
            if state.format == store.format {
                start.add_hidden_edits(store, state, &tree)?;
            }
        }
        Ok(Self { files: Some(FirstFiles { tree, metadata, staged }), ..start })
    }

    /// An edit that the index hid from the beginning is the person's own, whether or not `carry` names the file.
    fn add_hidden_edits(&mut self, store: &Store, state: &RepositoryState, tree: &str) -> Result<()> {
        let prefix = &state.prefix.0[..];
        let whole = |path: &[u8]| ByteString([prefix, path].concat());
        let flagged = Vec::from_iter(state.index.skipped.union(&state.index.assumed));
        for path in &flagged {
            self.tracked.extend(self.ignored.take(&whole(&path.0)));
        }
        let Some(head) = &state.head else { return Ok(()) };
        let mut on_disk = entries_at(store.git("ls-tree"), tree, flagged.iter().map(|path| whole(&path.0)))?;
        if !is_sparse(state) {
            let deleted = flagged.iter().filter(|path| !is_masked(state, &path.0)).map(|path| whole(&path.0));
            self.tracked.extend(deleted.filter(|path| !on_disk.contains_key(&path.0)));
        }
        on_disk.retain(|path, file| file.mode != DIRECTORY && !is_masked(state, &path[prefix.len()..]));
        let mut committed =
            entries_at(store.git("ls-tree"), head, on_disk.keys().map(|path| &path[prefix.len()..]))?;
        let mut differing = Vec::new();
        for file in on_disk.values() {
            let (path, new) = file.moved_to(file.path[prefix.len()..].into());
            let old =
                indexed_version(state, &committed.remove(&path).unwrap_or_else(|| absent(store, &path)));
            if old.id != new.id {
                differing.push(Difference { old, new });
            }
        }
        let attributes = if prefix.is_empty() { tree } else { head };
        let conversions =
            Conversions::read(store, state, attributes, differing.iter().map(|file| &file.new.path))?;
        let equal = conversions.find_equal(&differing)?;
        let edited = differing.iter().filter(|file| !equal.contains(&file.new.path));
        self.tracked.extend(edited.map(|file| whole(&file.new.path)));
        Ok(())
    }

    pub(super) fn carries(&self, path: &[u8]) -> bool {
        self.ignored.contains(path) || self.tracked.contains(path)
    }

    pub(super) fn with_ids(self, store: &Store) -> Result<Self> {
        Ok(Self { ids: self.ids(store)?, ..self })
    }

    pub(super) fn ids(&self, store: &Store) -> Result<BTreeMap<ByteString, String>> {
        let Some(files) = &self.files else { return Ok(self.ids.clone()) };
        let paths = self.ignored.iter().chain(&self.tracked).chain(&self.repositories).chain(&files.staged);
        let entries = entries_at(store.git("ls-tree"), &files.tree, paths)?;
        Ok(entries.into_iter().map(|(path, entry)| (ByteString(path), entry.id)).collect())
    }

    pub(crate) fn write(&self, repository: &Repository) -> Result<()> {
        write_note(repository, NOTE, self)
    }

    pub(super) fn of_work_tree(repository: &Repository) -> Result<Self> {
        read_note(repository, NOTE)
    }
}
