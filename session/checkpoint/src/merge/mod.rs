//! Merges the work of a task's predecessors as `git merge` would if each had committed all that it delivers (rule W2).
//!
//! The merge happens in the vault, on the bytes of the work trees, so it needs no repository and runs no filter or driver. Its result
//! is a checkpoint, whose HEAD contains the commits of all predecessors and in which their uncommitted work is still uncommitted.

pub(crate) mod conflicts;
mod files;
mod graph;
mod migration;
mod plan;
mod repository;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::conflicts::{CONFLICT_LIST, Conflict, record_conflicts, unresolved_conflicts};
use self::graph::Graph;
pub use self::migration::Side;
pub use self::plan::{MergePlan, TaskRun, Tip};
use self::source::Source;
use crate::delivery::{Likeness, Work};
use crate::error::{Result, damaged_error};
use crate::git::{is_object_id, join_terminated, lossy_string};
use crate::manifest::{ByteString, Manifest, TreeMetadata};
use crate::state::{RepositoryState, STASH_REF};
use crate::store::{Entry, Files, Store};
use crate::tree_writer::ancestors;
use crate::vault::Need;
use crate::workbench::check_version;
use crate::{Checkpoint, RemoteBranch, Vault};

const BRANCHES_NAMED_MAX: usize = 10;

/// What a successor begins with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Merged {
    /// It exists only in the vault that has merged it.
    pub checkpoint: Checkpoint,
    /// Give them to [`record_conflicts`] once the checkpoint is restored.
    pub conflicts: Vec<Conflict>,
    /// What person and model should know, such as work that is not handed on.
    pub notes: Vec<String>,
}

impl Checkpoint {
    /// Makes this the checkpoint that another session begins with, so that changed files are counted from here. With `is_provisional`,
    /// they are counted from the next checkpoint.
    #[must_use]
    pub fn into_beginning(mut self, is_provisional: bool) -> Self {
        // Without a repository of its own, a tree's origin also says which files count as tracked.
        let origin = if is_provisional && self.line.within.is_none() { "" } else { &self.tree };
        (self.line.origin, self.line.changed_before, self.files_changed) = (origin.into(), 0, 0);
        self.line.origin_commit.clone_from(&self.commit);
        self.line.base.iter_mut().for_each(|base| base.is_start = true);
        self
    }
}

impl Vault {
    /// Imports the fetched packs of a checkpoint, for a later [`Self::merge`].
    pub fn import(&self, checkpoint: &Checkpoint) -> Result<()> {
        let _lock = self.lock()?;
        self.load(checkpoint, Need::Everything).map(drop)
    }

    /// Merges the predecessors, and then `branch`, whose packs the vault must [share](Self::share_from).
    pub fn merge(&self, plan: &MergePlan, branch: Option<&RemoteBranch>) -> Result<Merged> {
        let _lock = self.lock()?;
        if !plan.is_valid() {
            return Err(damaged_error("the plan of its merge is invalid"));
        }
        let mut tips = plan.tips.clone();
        tips[..=plan.first()].rotate_right(1);
        let store = self.open_store_for(&plan.snapshots[tips[0].at].checkpoint)?;
        let mut notes = BTreeSet::new();
        let mut delivered = Vec::new();
        for (at, checkpoint) in plan.checkpoints().enumerate() {
            if self.load(checkpoint, Need::Everything)?.0.format != store.format {
                return Err(damaged_error("one repository uses SHA-1, and another SHA-256"));
            }
            let work = Work::read(&store, checkpoint)?;
            if let Some(tip) = tips.iter().find(|tip| tip.at == at) {
                let place = checkpoint.worktree().unwrap_or_default().as_bytes();
                for sentence in work.describe_left_out(place, &work.deliver(place)?)? {
                    notes.insert(format!("of the work of {}: {}", tip.name, sentence.trim_end_matches('.')));
                }
            }
            delivered.push(work.derive(Likeness::Work)?);
        }
        let first = &delivered[tips[0].at];
        let mut sources = Vec::new();
        for checkpoint in &delivered {
            sources.push(Source::read(&store, checkpoint, &store.read_manifest(&checkpoint.commit)?)?);
        }
        if let Some(branch) = branch {
            tips.push(Tip { name: format!("origin+{}", branch.name.replace('/', "+")), at: sources.len() });
            sources.push(Source::of_branch(&store, branch)?);
            notes.insert(format!("the branch {} is merged in too", branch.name));
        }
        if tips.len() > 1 {
            check_version(&store.git("version").run_to_string()?)?;
        }
        let mut merger = Merger {
            store: &store,
            plan,
            sources: &sources,
            tips: &tips,
            files: Files::new(),
            empty_directories: BTreeSet::new(),
            repositories: BTreeMap::new(),
            conflicts: Vec::new(),
            notes,
        };
        let graph = merger.graph(b"")?;
        let mut checkpoint = first.clone();
        let mut head = sources[tips[0].at].head(b"").map(String::from);
        if plan.changes_files() || branch.is_some() {
            head = merger.merge_repository(b"", &tips)?;
            merger.complete_conflicts()?;
            checkpoint = merger.write_checkpoint(&graph, first)?;
        }
        merger.name_what_is_left(&graph, head.as_deref())?;
        Ok(Merged { checkpoint, conflicts: merger.conflicts, notes: merger.notes.into_iter().collect() })
    }
}

/// One merge: what goes in, and from `files` on what has come out so far.
struct Merger<'a> {
    store: &'a Store,
    plan: &'a MergePlan,
    /// One for each snapshot of the plan, and then that of the branch.
    sources: &'a [Source<'a>],
    tips: &'a [Tip],
    files: Files,
    empty_directories: BTreeSet<ByteString>,
    repositories: BTreeMap<Vec<u8>, RepositoryState>,
    conflicts: Vec<Conflict>,
    notes: BTreeSet<String>,
}

impl<'a> Merger<'a> {
    fn roots(&self) -> impl Iterator<Item = usize> + use<'a> {
        self.plan.snapshots.iter().enumerate().filter(|(_, snapshot)| snapshot.is_root).map(|(at, _)| at)
    }

    fn sides(&self) -> impl Iterator<Item = (&'a str, &'a Source<'a>)> + use<'a> {
        let sources = self.sources;
        self.tips.iter().map(move |tip| (tip.name.as_str(), &sources[tip.at]))
    }

    /// Follows markers into a file that a later side has renamed, and adds each side's version of the conflicting files.
    fn complete_conflicts(&mut self) -> Result<()> {
        let paths = BTreeSet::from_iter(self.conflicts.iter().flat_map(|conflict| conflict.paths.clone()));
        if paths.is_empty() {
            return Ok(());
        }
        let is_merged =
            |file: &&Entry| self.sides().all(|(_, side)| side.files.get(&file.path) != Some(file));
        let merged = Vec::from_iter(self.files.values().filter(is_merged).cloned());
        for path in conflicts::find_in(self.store, &merged)?.difference(&paths) {
            self.conflicts.push(Conflict {
                is_about_content: true,
                ..Conflict::new(path.as_bytes(), "it has markers")
            });
        }
        for (name, side) in self.sides() {
            for path in &paths {
                let copy = format!("{}/{path}~{name}", conflicts::DIRECTORY);
                self.files.extend(side.files.get(path.as_bytes()).map(|file| file.moved_to(copy.into())));
            }
        }
        Ok(())
    }

    fn name_what_is_left(&mut self, graph: &Graph<'_>, head: Option<&str>) -> Result<()> {
        if self.plan.lacks_ancestor {
            let note = "a task that several of them build on was deleted, so what one of them has undone of its work may be back";
            self.notes.insert(note.into());
        }
        let sources = self.sources;
        let at_start =
            self.roots().filter_map(|at| sources[at].state(b"")).flat_map(|state| state.refs.values());
        let mut known = BTreeSet::from_iter(at_start);
        for (name, side) in self.sides() {
            let Some(checkpoint) = side.checkpoint else { continue };
            let location = *checkpoint.line.location.clone().unwrap_or_default();
            self.notes.extend(location.worktree.map(|path| {
                format!(
                    "{name} has worked in the worktree {}, whose files are at the top here",
                    path.trim_end_matches('/')
                )
            }));
            let mut left = location.elsewhere;
            for (full_name, id) in
                side.head(b"").and_then(|_| side.state(b"")).iter().flat_map(|state| &state.refs)
            {
                let what = match full_name.0.strip_prefix(b"refs/heads/") {
                    Some(branch) => format!("the branch {}", lossy_string(branch)),
                    None if full_name.0 == STASH_REF => "the stash".into(),
                    None => continue,
                };
                if is_object_id(id)
                    && known.insert(id)
                    && !head.map_or(Ok(false), |head| graph.contains(head, id))?
                {
                    left.push(what);
                }
            }
            if left.len() > BRANCHES_NAMED_MAX {
                let more = left.split_off(BRANCHES_NAMED_MAX).len();
                left.push(format!("and {more} more"));
            }
            if !left.is_empty() {
                self.notes
                    .insert(format!("this is not handed on, and stays with {name}: {}", left.join(", ")));
            }
        }
        Ok(())
    }

    fn metadata(&self) -> TreeMetadata {
        let mut metadata = self.sources[self.tips[0].at].metadata.select(|_| None);
        for (_, side) in self.sides() {
            let mode_in = |files: &Files, path: &[u8]| files.get(path).map(|file| file.mode);
            metadata.absorb(side.metadata.select(|path| {
                let still_fits = mode_in(&side.files, path) == mode_in(&self.files, path)
                    && !ancestors(path).any(|outer| self.files.contains_key(outer));
                still_fits.then(|| path.into())
            }));
        }
        metadata.empty.extend(self.empty_directories.iter().cloned());
        metadata
    }

    /// Writes a checkpoint like `first`, with the merged files and repositories.
    fn write_checkpoint(&mut self, graph: &Graph<'_>, first: &Checkpoint) -> Result<Checkpoint> {
        // A repository without commits to merge stays as the first side that has it left it.
        for (_, side) in self.sides() {
            for (prefix, (_, state)) in
                side.repositories.iter().filter(|(prefix, _)| side.head(prefix).is_none())
            {
                if prefix.is_empty() || self.files.keys().any(|path| path.starts_with(prefix)) {
                    self.repositories.entry(prefix.clone()).or_insert_with(|| state.clone());
                }
            }
        }
        let store = self.store;
        let id_of = |commit: &str, path: &str| {
            store.git("rev-parse").args([format!("{commit}:{path}")]).run_to_string()
        };
        let folder = |entries: &[String]| {
            let id = store.git("mktree -z").run_with_input(&join_terminated(entries, 0))?;
            Result::Ok(lossy_string(id.trim_ascii()))
        };
        let mut lfs = Vec::new();
        let mut foreign = BTreeMap::new();
        for (number, prefix) in self.repositories.keys().enumerate() {
            let mut objects = Vec::new();
            for (_, side) in self.sides() {
                let Some((checkpoint, (old, state))) = side.checkpoint.zip(side.repositories.get(prefix))
                else {
                    continue;
                };
                if state.lfs {
                    objects.extend(store.list_folder(&checkpoint.commit, &format!("lfs/{old}"))?);
                }
                if state.format != store.format {
                    let id = id_of(&checkpoint.commit, &format!("foreign/{old}"))?;
                    foreign.entry(number).or_insert_with(|| format!("100644 blob {id}\t{number}"));
                }
            }
            if self.repositories[prefix].lfs {
                lfs.push(format!("040000 tree {}\t{number}", graph.write_tree(objects.iter())?));
            }
        }
        let manifest = Manifest {
            repositories: self.repositories.values().cloned().collect(),
            tree: self.metadata(),
            ..store.read_manifest(&first.commit)?
        };
        let json = serde_json::to_vec(&manifest).map_err(|error| damaged_error(error.to_string()))?;
        let tree = graph.write_tree(self.files.values())?;
        let top = folder(&[
            format!("100644 blob {}\tmanifest", graph.write_object("blob", &json)?),
            format!("040000 tree {tree}\ttree"),
            format!("040000 tree {}\tagent", id_of(&first.commit, "agent")?),
            format!("040000 tree {}\tlfs", folder(&lfs)?),
            format!("040000 tree {}\tforeign", folder(&Vec::from_iter(foreign.into_values()))?),
        ])?;
        let mut checkpoint =
            Checkpoint { commit: graph.commit(&top, &[], "Checkpoint", 0)?, tree, ..first.clone() };
        checkpoint.line.location = None;
        Ok(checkpoint)
    }
}
