//! Keeps what a session began with at hand, for the guards and for the checks on the base.

use std::path::Path;

use super::Work;
use super::setup::open_repository;
use crate::error::Result;
use crate::git::lossy_string;
use crate::state::RepositoryState;
use crate::store::Store;
use crate::vault::Need;
use crate::{Checkpoint, ReachableObjects, Vault};

impl Vault {
    /// Returns a commit with what `first` delivers, and gives the repository at `top` its objects. That is the checkpoint's HEAD unless it
    /// has uncommitted work. No ref names the commit. Returns `None` if either side lacks a repository.
    pub fn commit_first_files(&self, first: &Checkpoint, top: &Path) -> Result<Option<String>> {
        let _lock = self.lock()?;
        let (store, _) = self.load(first, Need::Heads)?;
        let work = Work::read(&store, first)?;
        let place = first.worktree().unwrap_or_default().as_bytes();
        let Some((state, head)) = work.repository(place) else { return Ok(None) };
        let delivery = work.deliver(place)?;
        if delivery.changes.is_empty() {
            return Ok(Some(head.into()));
        }
        let Some(repository) = open_repository(top)? else { return Ok(None) };
        let signature = "Stratavore <stratavore@localhost> 0 +0000";
        let text = format!(
            "tree {}\nparent {head}\nauthor {signature}\ncommitter {signature}\n\nAdd the uncommitted files\n",
            delivery.tree(&store)?
        );
        let commit = store.git("hash-object -w --stdin -t commit").run_with_input(text.as_bytes())?;
        let commit = lossy_string(commit.trim_ascii());
        let reach = ReachableObjects { tips: vec![commit.clone()], ..state.reach.clone() };
        store.export_pack(&reach, &[head.into()], &repository.objects_dir())?;
        Ok(Some(commit))
    }
}

/// What the pack of a full checkpoint has to keep of the session's first one, whose own packs may be lost.
#[derive(Default)]
pub(crate) struct KeptFirst {
    pub(crate) commit: Option<String>,
    /// Each needs only its HEAD.
    pub(crate) states: Vec<RepositoryState>,
}

impl KeptFirst {
    /// Call it before the floor moves to `checkpoint`. It sets [`crate::Lineage::first`].
    pub(crate) fn find(store: &Store, checkpoint: &mut Checkpoint) -> Self {
        let first = checkpoint.line.first_commit().to_owned();
        if checkpoint.line.floor.is_empty() || first == checkpoint.commit {
            checkpoint.line.first = None;
            return Self::default();
        }
        checkpoint.line.first = Some(String::new());
        let manifest = store.has_with_all_files(&first).then(|| store.read_manifest(&first));
        let Some(Ok(manifest)) = manifest else { return Self::default() };
        let (mut states, mut has_top) = (Vec::new(), true);
        for mut state in manifest.repositories.into_iter().filter(|state| state.format == store.format) {
            state.reach.tips = Vec::from_iter(state.head.clone());
            if state.head.is_none() || store.has_commits(&state.reach) {
                states.push(state);
            } else if state.prefix.0.is_empty() {
                has_top = false;
            }
        }
        if has_top {
            checkpoint.line.first = Some(first.clone());
        }
        Self { commit: Some(first), states }
    }
}
