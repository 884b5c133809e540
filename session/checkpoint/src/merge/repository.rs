//! Merges one repository, and those inside it: the commits into HEAD, and all work into the files.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::conflicts::Conflict;
use super::graph::{Graph, Named, Outcome};
use super::source::submodule_gitlinks;
use super::{Merger, Tip};
use crate::error::Result;
use crate::git::{join_terminated, lossy_string, split_at_nul};
use crate::index::Index;
use crate::manifest::{ByteString, SUBMODULE_MODE};
use crate::state::RepositoryState;
use crate::store::Files;

impl<'a> Merger<'a> {
    pub(super) fn graph(&self, prefix: &[u8]) -> Result<Graph<'a>> {
        let states =
            self.sources.iter().filter_map(|source| source.head(prefix).and_then(|_| source.state(prefix)));
        Graph::new(self.store, states.flat_map(|state| &state.reach.shallow).collect())
    }

    /// Returns the new HEAD.
    pub(super) fn merge_repository(&mut self, prefix: &[u8], tips: &[Tip]) -> Result<Option<String>> {
        let graph = self.graph(prefix)?;
        let mut outcome = self.merge_files(&graph, prefix, tips)?;
        let inner = tips.iter().flat_map(|tip| self.sources[tip.at].inner_heads(prefix).into_keys());
        for path in BTreeSet::from_iter(inner.map(Vec::from)) {
            self.merge_inner(prefix, &path, tips, &mut outcome)?;
        }
        let with_commits =
            Vec::from_iter(tips.iter().filter(|tip| self.sources[tip.at].head(prefix).is_some()));
        let states = Vec::from_iter(with_commits.iter().filter_map(|tip| self.sources[tip.at].state(prefix)));
        let named = with_commits.iter().zip(&states);
        let heads = named
            .filter_map(|(tip, state)| Some(Named { name: tip.name.clone(), commit: state.head.clone()? }));
        let head = merge_commits(&graph, heads.collect())?;
        if let Some(head) = &head {
            let mut state = merged_state(&graph, &states, head);
            self.update_index(&graph, &mut state, &states, &mut outcome.files)?;
            self.repositories.insert(prefix.into(), state);
        }
        let plain = outcome.files.values().filter(|file| file.mode != SUBMODULE_MODE);
        self.files.extend(plain.map(|file| file.moved_to([prefix, &file.path].concat())));
        for mut conflict in outcome.conflicts {
            conflict.paths.iter_mut().for_each(|path| path.insert_str(0, &lossy_string(prefix)));
            self.conflicts.push(conflict);
        }
        Ok(head)
    }

    /// The outer merge has chosen the commit of the submodule at `path`, unless it conflicts. Uncommitted work is added to that.
    fn merge_inner(&mut self, outer: &[u8], path: &[u8], tips: &[Tip], outcome: &mut Outcome) -> Result<()> {
        let prefix = [outer, path, b"/"].concat();
        let conflicts = outcome.conflicts.iter().any(|conflict| conflict.paths.contains(&lossy_string(path)));
        let is_replaced = outcome.files.get(path).is_some_and(|file| file.mode != SUBMODULE_MODE);
        let chosen = outcome.files.get(path).filter(|_| !is_replaced).map(|file| file.id.clone());
        let mut sides = Vec::new();
        for tip in tips {
            let source = &self.sources[tip.at];
            let Some(head) = source.head(&prefix) else { continue };
            let mut is_needed = conflicts || chosen.as_deref() == Some(head);
            for inner in source.repositories.keys().filter(|inner| inner.starts_with(&prefix)) {
                if let Some(head) = source.head(inner).filter(|_| !is_needed) {
                    is_needed = source.work(self.store, inner)? != self.store.files(head)?;
                }
            }
            sides.extend(is_needed.then(|| tip.clone()));
        }
        if sides.is_empty() {
            if chosen.is_some() {
                self.empty_directories.insert(ByteString([outer, path].concat()));
                let name = lossy_string(&prefix);
                self.notes.insert(format!(
                    "the submodule {name} is not checked out, because none of them has fetched its new commit"
                ));
            }
            return Ok(());
        }
        let head = if is_replaced { None } else { self.merge_repository(&prefix, &sides)? };
        if !conflicts && (is_replaced || head != chosen) {
            let what = "one task has uncommitted work in this repository, and another has removed it or changed its commit";
            outcome.conflicts.push(Conflict::new(path, what));
        }
        Ok(())
    }

    /// Stages what the files alone do not say: the commits of submodules, and which ignored files are wanted.
    fn update_index(
        &self,
        graph: &Graph<'_>,
        state: &mut RepositoryState,
        sides: &[&RepositoryState],
        files: &mut Files,
    ) -> Result<()> {
        let files_at_head =
            |state: &RepositoryState| self.store.files(state.head.as_deref().unwrap_or_default());
        let committed = files_at_head(state)?;
        let mut submodules = BTreeSet::new();
        for side in sides {
            submodules.extend(submodule_gitlinks(&files_at_head(side)?, Some(side)).into_keys());
        }
        for path in submodules {
            state.index.staged.remove(&path[..]);
            if files.get(&path) != committed.get(&path) {
                let gitlink = files.get(&path).filter(|file| file.mode == SUBMODULE_MODE);
                let entries = Vec::from_iter(gitlink.map(|file| (file.mode, file.id.clone(), 0)));
                state.index.staged.insert(ByteString(path), entries);
            }
        }
        let full = |path: &[u8]| [&state.prefix.0[..], path].concat();
        let first = &self.sources[self.tips[0].at];
        state.index.skipped.retain(|path| {
            let unchanged = first.files.get(&full(&path.0)).or_else(|| committed.get(&path.0));
            committed.contains_key(&path.0)
                && files.get(&path.0).map(|it| &it.id) == unchanged.map(|it| &it.id)
        });
        files.retain(|path, _| {
            !state.index.skipped.contains(&path[..]) || first.files.contains_key(&full(path))
        });

        let added = files.values().filter(|file| {
            file.mode != SUBMODULE_MODE
                && !committed.contains_key(&file.path)
                && !self.sources.iter().any(|source| source.carried.contains(&full(&file.path)))
        });
        let input = join_terminated(added.map(|file| [b"./", &file.path[..]].concat()), 0);
        let rules = state.files.get(&b"info/exclude"[..]).cloned().unwrap_or_default();
        let rules = self.store.create_temporary_file(&rules.0)?;
        let stage = graph.stage_with(files, ".gitignore")?;
        let check = stage.git("check-ignore --no-index -z --stdin").with_config("core.excludesFile", &rules);
        let ignored = check.accept_exit_code(1).run_with_input(&input)?;
        let ignored = split_at_nul(&ignored).filter_map(|name| name.get(2..));
        state.index.intended.extend(ignored.map(|name| ByteString(name.into())));
        Ok(())
    }
}

/// Returns a commit that contains all of `heads`.
fn merge_commits(graph: &Graph<'_>, heads: Vec<Named>) -> Result<Option<String>> {
    let mut sides = graph.independent(heads)?.into_iter();
    let Some(mut ours) = sides.next() else { return Ok(None) };
    for theirs in sides {
        let Outcome { mut files, conflicts } = graph.merge(&ours, &theirs)?;
        let mut message = format!("Merge {} into {}", theirs.name, ours.name);
        // Markers belong in the work tree, and not in history.
        let paths = BTreeSet::from_iter(conflicts.into_iter().flat_map(|conflict| conflict.paths));
        if !paths.is_empty() {
            files.retain(|path, _| !paths.contains(&lossy_string(path)));
            let own = graph.store.files(&ours.commit)?;
            files.extend(own.into_iter().filter(|(path, _)| paths.contains(&lossy_string(path))));
            message +=
                "\n\nThese files conflict. They stay as they were, until a later commit resolves that:\n";
            message.extend(paths.iter().map(|path| format!("\n  {path}")));
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        ours.commit = graph.commit(
            &graph.write_tree(files.values())?,
            &[&ours.commit, &theirs.commit],
            &message,
            now,
        )?;
    }
    Ok(Some(ours.commit))
}

/// The state of the first side, moved to `head`.
fn merged_state(graph: &Graph<'_>, sides: &[&RepositoryState], head: &str) -> RepositoryState {
    let mut state = sides[0].clone();
    if state.head.as_deref() != Some(head) {
        state.head = Some(head.into());
        state.symbolic.remove(&b"HEAD"[..]);
        // An unfinished merge or rebase belongs to the old HEAD.
        state.files.retain(|name, _| name.0.starts_with(b"info/") || name.0.starts_with(b"logs/"));
        state.index = Index::default();
        state.index.skipped.clone_from(&sides[0].index.skipped);
    }
    state.reach.tips.push(head.into());
    state.reach.shallow.clone_from(&graph.shallow);
    for side in &sides[1..] {
        state.lfs |= side.lfs;
        state.reach.partial |= side.reach.partial;
        for (key, value) in side.config.iter().filter(|(key, _)| key.starts_with("submodule.")) {
            if crate::config::get(&state.config, key).is_none() {
                state.config.push((key.clone(), value.clone()));
            }
        }
    }
    state
}
