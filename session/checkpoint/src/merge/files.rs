//! Merges the files of one repository. Each snapshot becomes a commit on its HEAD and on the snapshots that it came from, so git finds
//! the bases among committed and uncommitted work alike.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Graph, Named, Outcome};
use super::{Merger, Tip};
use crate::delivery::Work;
use crate::error::{Result, damaged_error};
use crate::store::Files;

/// The id of a file's bytes in a work tree, by its path and its id in a commit. Line ends and filters make the two differ.
type Conversions = BTreeMap<(Vec<u8>, String), String>;

impl Merger<'_> {
    pub(super) fn merge_files(&mut self, graph: &Graph<'_>, prefix: &[u8], tips: &[Tip]) -> Result<Outcome> {
        if let [only] = tips {
            return Ok(Outcome {
                files: self.sources[only.at].work(self.store, prefix)?,
                conflicts: Vec::new(),
            });
        }
        let mut commits = self.commit_roots(graph, prefix)?;
        self.commit_work(graph, prefix, &mut commits)?;
        let named = tips.iter().map(|tip| Named { name: tip.name.clone(), commit: commits[&tip.at].clone() });
        let mut sides = graph.independent(named.collect())?.into_iter();
        let mut ours = sides.next().ok_or_else(|| damaged_error("git cannot merge it"))?;
        let first_name = ours.name.clone();
        let mut conflicts = Vec::new();
        for (count, mut theirs) in (1..).zip(sides) {
            for base in graph.merge_base("--all", [ours.commit.as_str(), &theirs.commit])? {
                if !commits.values().any(|snapshot| *snapshot == base) {
                    self.convert_base(graph, prefix, &base, [&mut ours, &mut theirs])?;
                }
            }
            let outcome = graph.merge(&ours, &theirs)?;
            conflicts.extend(outcome.conflicts);
            ours.commit = graph.snapshot(&outcome.files, &[&ours.commit, &theirs.commit], "Merge")?;
            ours.name = format!("{first_name}+{count}");
        }
        Ok(Outcome { files: self.store.files(&ours.commit)?, conflicts })
    }

    fn has_files_at(&self, at: usize, prefix: &[u8]) -> bool {
        prefix.is_empty() || self.sources[at].head(prefix).is_some()
    }

    fn commit_roots(&mut self, graph: &Graph<'_>, prefix: &[u8]) -> Result<BTreeMap<usize, String>> {
        let mut roots = Vec::new();
        for at in self.roots().filter(|at| self.has_files_at(*at, prefix)) {
            roots.push((at, self.sources[at].work(self.store, prefix)?));
        }
        let commit_all = |common: Option<&str>| {
            let commit = |(at, files): &(usize, Files)| {
                let parents = Vec::from_iter(self.sources[*at].head(prefix).into_iter().chain(common));
                Ok((*at, graph.snapshot(files, &parents, "Root")?))
            };
            roots.iter().map(commit).collect::<Result<BTreeMap<_, _>>>()
        };
        let commits = commit_all(None)?;
        if commits.len() < 2
            || !graph.merge_base("--octopus", commits.values().map(String::as_str))?.is_empty()
        {
            return Ok(commits);
        }
        // Nothing says which of them is newer, so only what all have is a safe base.
        let mut common = roots[0].1.clone();
        common.retain(|path, file| roots.iter().all(|(_, files)| files.get(path) == Some(file)));
        let commits = commit_all(Some(&graph.snapshot(&common, &[], "Common")?))?;
        self.notes.insert(
            "they began with different files and share no git history, so a file that only some of them began with is kept".into(),
        );
        Ok(commits)
    }

    fn commit_work(
        &self,
        graph: &Graph<'_>,
        prefix: &[u8],
        commits: &mut BTreeMap<usize, String>,
    ) -> Result<()> {
        let parents_of =
            |at: usize| self.plan.snapshots.get(at).into_iter().flat_map(|it| &it.parents).copied();
        for (at, source) in self.sources.iter().enumerate() {
            if commits.contains_key(&at) || !self.has_files_at(at, prefix) {
                continue;
            }
            let head = source.head(prefix);
            let mut parents = Vec::from_iter(head);
            let mut open = BTreeSet::from_iter(parents_of(at));
            while let Some(earlier) = open.pop_last() {
                // A task that has switched to another branch has not undone the commits of the one that it left.
                let heads = head.zip(self.sources[earlier].head(prefix));
                let builds_on_it = heads.map_or(Ok(true), |(own, theirs)| graph.contains(own, theirs))?;
                match commits.get(&earlier).filter(|_| builds_on_it) {
                    Some(commit) => parents.push(commit),
                    None => open.extend(parents_of(earlier)),
                }
            }
            let mut files = source.work(self.store, prefix)?;
            if source.checkpoint.is_none() {
                convert(&mut files, &self.conversions(prefix)?);
            }
            let commit = graph.snapshot(&files, &parents, &format!("Work {at}"))?;
            commits.insert(at, commit);
        }
        Ok(())
    }

    /// Gives both sides a copy of the real commit `base` that has the bytes of a work tree, as they do.
    fn convert_base(
        &self,
        graph: &Graph<'_>,
        prefix: &[u8],
        base: &str,
        sides: [&mut Named; 2],
    ) -> Result<()> {
        let conversions = self.conversions(prefix)?;
        if conversions.is_empty() {
            return Ok(());
        }
        let mut files = self.store.files(base)?;
        convert(&mut files, &conversions);
        let converted = graph.snapshot(&files, &[base], "Base")?;
        for side in sides {
            side.commit =
                graph.snapshot(&self.store.files(&side.commit)?, &[&side.commit, &converted], "Side")?;
        }
        Ok(())
    }

    /// No filter can be run here, so this is learnt from the trees with which the tasks began.
    fn conversions(&self, prefix: &[u8]) -> Result<Conversions> {
        let mut found = BTreeMap::<_, BTreeSet<String>>::new();
        for at in self.roots() {
            let work = Work::read(self.store, &self.plan.snapshots[at].checkpoint)?;
            let repository = work.repository(prefix).filter(|_| work.checkpoint.worktree().is_none());
            let Some((state, _)) = repository else { continue };
            for (path, file) in self.store.files(&work.deliver(prefix)?.tree(self.store)?)? {
                // Git does not look at such a file, so a difference is an edit.
                if state.index.assumed.contains(&path[..]) || state.index.skipped.contains(&path[..]) {
                    continue;
                }
                if let Some(on_disk) = self.sources[at].files.get(&[prefix, &path].concat()) {
                    found.entry((path, file.id)).or_default().insert(on_disk.id.clone());
                }
            }
        }
        found.retain(|(_, id), on_disk| on_disk.len() == 1 && !on_disk.contains(id));
        Ok(found.into_iter().filter_map(|(key, mut on_disk)| Some((key, on_disk.pop_first()?))).collect())
    }
}

fn convert(files: &mut Files, conversions: &Conversions) {
    for file in files.values_mut() {
        if let Some(id) = conversions.get(&(file.path.clone(), file.id.clone())) {
            file.id.clone_from(id);
        }
    }
}
