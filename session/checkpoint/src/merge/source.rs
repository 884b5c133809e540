//! What a merge reads of a checkpoint: the files and repositories of the place that has the work, as if that were the top.

use std::collections::{BTreeMap, BTreeSet};

use super::conflicts::DIRECTORY;
use crate::error::Result;
use crate::git::bytes_to_path;
use crate::manifest::{ByteString, Manifest, SUBMODULE_MODE, TreeMetadata};
use crate::state::RepositoryState;
use crate::store::{Entry, Files, Format, Store};
use crate::tree_writer::ancestors;
use crate::{Checkpoint, RemoteBranch};

pub(super) struct Source<'a> {
    /// `None` for a branch of the project's repository.
    pub(super) checkpoint: Option<&'a Checkpoint>,
    pub(super) files: Files,
    /// By their prefixes, with their positions in the checkpoint's manifest.
    pub(super) repositories: BTreeMap<Vec<u8>, (usize, RepositoryState)>,
    pub(super) carried: BTreeSet<Vec<u8>>,
    pub(super) metadata: TreeMetadata,
    format: Format,
}

impl<'a> Source<'a> {
    pub(super) fn read(store: &Store, checkpoint: &'a Checkpoint, manifest: &Manifest) -> Result<Self> {
        let work = checkpoint.worktree().unwrap_or_default().as_bytes();
        let relocate = |path: &[u8]| match manifest.worktree_of(path) {
            _ if bytes_to_path(path).starts_with(DIRECTORY) => None,
            place if place == work => Some(path[work.len()..].to_vec()),
            // A worktree is made without files such as `.env`, which the next task needs as well.
            b"" if manifest.carried.contains(path) => Some(path.to_vec()),
            _ => None,
        };
        let mut entries = store.list_folder(&checkpoint.commit, "tree")?;
        entries.sort_by_key(|entry| entry.path.starts_with(work));
        let files = entries.into_iter().filter_map(|entry| Some(entry.moved_to(relocate(&entry.path)?)));
        let mut repositories = BTreeMap::new();
        for (number, state) in manifest.repositories.iter().enumerate() {
            let Some(prefix) = relocate(&state.prefix.0) else { continue };
            let link = state.link.clone().filter(|_| work.is_empty());
            let state = RepositoryState { prefix: ByteString(prefix.clone()), link, ..state.clone() };
            repositories.insert(prefix, (number, state));
        }
        Ok(Self {
            checkpoint: Some(checkpoint),
            files: files.collect(),
            repositories,
            carried: manifest.carried.iter().filter_map(|path| relocate(&path.0)).collect(),
            metadata: manifest.tree.select(relocate),
            format: store.format,
        })
    }

    pub(super) fn of_branch(store: &Store, branch: &RemoteBranch) -> Result<Self> {
        let mut files = branch.commit().map(|commit| store.files(commit)).transpose()?.unwrap_or_default();
        let mut metadata = TreeMetadata::with_default_permissions();
        let submodules = files.extract_if(.., |_, file| file.mode == SUBMODULE_MODE);
        metadata.empty.extend(submodules.map(|(path, _)| ByteString(path)));
        let mut state = branch.state(&branch.name);
        state.reach.tips = state.refs.values().cloned().collect();
        let repositories = [(Vec::new(), (0, state))].into();
        Ok(Self {
            checkpoint: None,
            files,
            repositories,
            carried: BTreeSet::new(),
            metadata,
            format: store.format,
        })
    }

    pub(super) fn state(&self, prefix: &[u8]) -> Option<&RepositoryState> {
        self.repositories.get(prefix).map(|(_, state)| state)
    }

    /// `None` unless there is a repository whose commits can be merged. The files of any other count as plain files.
    pub(super) fn head(&self, prefix: &[u8]) -> Option<&str> {
        self.state(prefix)
            .filter(|state| state.format == self.format && state.link.is_none())?
            .head
            .as_deref()
    }

    /// The HEADs of the repositories directly inside the one at `prefix`, by their paths in it.
    pub(super) fn inner_heads(&self, prefix: &[u8]) -> BTreeMap<&[u8], &str> {
        let mut heads = BTreeMap::new();
        for inner in self.repositories.keys() {
            let path = inner.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(b"/"));
            let path = path.filter(|path| !ancestors(path).any(|outer| heads.contains_key(outer)));
            heads.extend(path.zip(self.head(inner)));
        }
        heads
    }

    /// What a commit of all work in the repository at `prefix` has, but byte for byte.
    pub(super) fn work(&self, store: &Store, prefix: &[u8]) -> Result<Files> {
        let inner = self.inner_heads(prefix);
        let committed = self.head(prefix).map(|head| store.files(head)).transpose()?.unwrap_or_default();
        let state = self.state(prefix).filter(|state| state.format == self.format);
        let mut files = submodule_gitlinks(&committed, state);
        // A sparse checkout lacks files that nobody has deleted.
        let is_skipped = |path: &[u8]| state.is_some_and(|state| state.index.skipped.contains(path));
        files.extend(committed.into_iter().filter(|(path, _)| is_skipped(path)));
        for file in self.files.values() {
            let path = file.path.strip_prefix(prefix);
            let path = path.filter(|path| !ancestors(path).any(|outer| inner.contains_key(outer)));
            files.extend(path.map(|path| file.moved_to(path.into())));
        }
        for (path, head) in inner {
            files.insert(path.into(), Entry { path: path.into(), mode: SUBMODULE_MODE, id: head.into() });
        }
        Ok(files)
    }
}

/// Returns the gitlinks (entries for submodules) in the session's index: those in `committed`, with the staged changes applied.
pub(super) fn submodule_gitlinks(committed: &Files, state: Option<&RepositoryState>) -> Files {
    let gitlinks = committed.values().filter(|entry| entry.mode == SUBMODULE_MODE);
    let mut gitlinks: Files = gitlinks.map(|entry| (entry.path.clone(), entry.clone())).collect();
    for (name, versions) in state.iter().flat_map(|state| &state.index.staged) {
        gitlinks.remove(&name.0);
        if let Some((kind, id, _)) = versions.iter().rfind(|(kind, ..)| *kind == SUBMODULE_MODE) {
            gitlinks.insert(name.0.clone(), Entry { path: name.0.clone(), mode: *kind, id: id.clone() });
        }
    }
    gitlinks
}
