//! Tells what the session has changed on a pulled branch from what else the branch brings along.

use std::collections::BTreeSet;

use super::{NAMES_MAX, Pull, name_first};
use crate::delivery::{Work, differences};
use crate::error::Result;
use crate::git::split_at_nul;
use crate::manifest::SUBMODULE_MODE;
use crate::repository::Repository;
use crate::store::{Entry, Files, list_tree_files};

/// How a pulled commit differs from the commit that the session began with.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// How many files the session has changed.
    pub(super) of_session: u32,
    /// The paths that were so already, uncommitted, when it began.
    earlier: Vec<Vec<u8>>,
}

impl Changes {
    /// No diff of the session shows these files, so a person could push them unawares.
    pub(super) fn name_earlier_work(mut self, local: &Repository, commit: &str) -> Result<Option<String>> {
        if !self.earlier.is_empty()
            && let Some(head) = local.resolve("HEAD")?
        {
            let differing = differing_paths(local, &head, commit)?;
            self.earlier.retain(|path| differing.contains(path));
        }
        Ok((!self.earlier.is_empty()).then(|| {
            format!(
                "The branch also has what was uncommitted when the session began: {}. Commit or stash that here before you merge.",
                name_first(&self.earlier, NAMES_MAX)
            )
        }))
    }
}

fn differing_paths(local: &Repository, old: &str, new: &str) -> Result<BTreeSet<Vec<u8>>> {
    let paths = local.git("diff-tree -r -z --name-only").args([old, new]).run()?;
    Ok(split_at_nul(&paths).map(<[u8]>::to_vec).collect())
}

impl Pull<'_> {
    /// For a session that has put work aside. To a merge, that looks as if the session had undone it.
    pub(super) fn warn_of_removal(
        &self,
        local: &Repository,
        head: Option<&String>,
        commit: &str,
    ) -> Result<Option<String>> {
        let mut paths = BTreeSet::new();
        for earlier in self.pulled_parents(local, commit)? {
            let mut changed = differing_paths(local, &earlier, commit)?;
            if let Some(head) = head
                && let Some(base) = local.git("merge-base").args([head, &earlier]).run_to_optional_string()?
            {
                changed = &changed & &differing_paths(local, &base, &earlier)?;
            }
            paths.extend(changed);
        }
        Ok((!paths.is_empty()).then(|| {
            format!(
                "{} changes what an earlier pull has brought: {}. If the session has only put that work aside, a merge removes it here.",
                self.branch,
                name_first(&Vec::from_iter(paths), NAMES_MAX)
            )
        }))
    }

    pub(super) fn changes(
        &self,
        local: &Repository,
        root: &Work<'_>,
        place: &[u8],
        commit: &str,
    ) -> Result<Changes> {
        // What git showed as uncommitted. A session that has rewritten its history can lack the commit to compare with.
        let start = root.deliver(b"").ok().filter(|start| start.head.is_some());
        let mut uncommitted = BTreeSet::new();
        if let Some(start) = &start {
            uncommitted.extend(start.changes.iter().map(|change| &change.new.path));
            uncommitted.extend(start.unfiltered.iter().map(|file| &file.path));
        }
        let root = root.checkpoint;
        let within = root.line.within.as_ref();
        let first_commit =
            within.map_or_else(|| self.at_start()?.head.as_ref(), |within| within.head.as_ref());
        let first_commit = self.checkpoint.line.base.as_ref().map(|base| &base.commit).or(first_commit);
        let subdirectory = within.map_or(&[][..], |within| &within.prefix.0);
        let mut changes = Changes::default();
        let mut add = |file: &Entry, is_edited: bool| {
            if is_edited || (start.is_some() && !uncommitted.contains(&file.path)) {
                changes.of_session += 1;
            } else {
                changes.earlier.push([subdirectory, &file.path].concat());
            }
        };
        // The usual case needs no list of all files.
        if within.is_none()
            && place.is_empty()
            && let Some(first) = first_commit
            && let Ok(committed) = differences(self.store, &[first, commit])
        {
            let edited = differences(self.store, &[&root.tree, &self.checkpoint.tree])?;
            let edited = BTreeSet::from_iter(edited.iter().map(|file| &file.new.path));
            for file in &committed {
                let is_submodule = [file.old.mode, file.new.mode].contains(&SUBMODULE_MODE);
                add(&file.new, is_submodule || edited.contains(&file.new.path));
            }
            if self.checkpoint.moved_base().is_some() {
                changes.of_session = committed.len().try_into().unwrap_or(u32::MAX);
            }
            return Ok(changes);
        }
        let below = |files: Vec<Entry>, prefix: &[u8]| {
            Files::from_iter(
                files.iter().filter_map(|file| Some(file.moved_to(file.path.strip_prefix(prefix)?.into()))),
            )
        };
        let committed =
            |commit: &str| Result::Ok(below(list_tree_files(local.git("ls-tree"), commit)?, subdirectory));
        let before = self.store.files(&root.tree)?;
        let after = below(self.store.list_folder(&self.checkpoint.commit, "tree")?, place);
        let old = first_commit.and_then(|commit| committed(commit).ok()).unwrap_or_else(|| before.clone());
        let new = committed(commit)?;
        let deleted = old.values().filter(|file| !new.contains_key(&file.path));
        for file in new.values().chain(deleted).filter(|file| old.get(&file.path) != new.get(&file.path)) {
            add(file, file.mode == SUBMODULE_MODE || before.get(&file.path) != after.get(&file.path));
        }
        Ok(changes)
    }

    /// A session's name is enough to pull it, in whatever repository the person happens to be.
    pub(super) fn warn_of_other_history(&self, local: &Repository, commit: &str) -> Result<Option<String>> {
        let has_history = self.find_repository(b"").is_some_and(|(_, state)| state.head.is_some());
        let Some(head) = local.resolve("HEAD")?.filter(|_| has_history) else { return Ok(None) };
        let common = local.git("merge-base").args([&head, commit]).run_to_optional_string()?;
        Ok(common.is_none().then(|| {
            format!(
                "{} shares no commit with what is checked out here. Is this the right repository?",
                self.branch
            )
        }))
    }
}
