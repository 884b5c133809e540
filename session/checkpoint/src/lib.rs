//! Takes, restores and compares checkpoints, and *pulls* them into a user's repository as a branch. A checkpoint is the state of
//! a coding-agent session at one moment: its work tree, the git state of the repositories in that tree, and the coding agent's
//! own files. A checkpoint is kept as git objects in a [`Vault`], a private directory that is separate from the user's
//! repository. It is transferred as git pack files, which the caller stores on the cluster.
//!
//! The crate is synchronous and runs the `git` program. Only a [`Mirror`] and a [`Workbench`] use the network.
//! See `docs/concepts/checkpoints.md`.
//!
//! To take a checkpoint, the module `survey` selects the files, and `state` reads the git state of each repository. `hash` stores
//! the files as git objects. `history` then builds the packs that all sessions of a project share, and `pack` builds the
//! session's own packs. `delivery` decides which of the files become a commit. To use a checkpoint on another machine, the caller first adds its packs to a vault there.
//!
//! A checkpoint usually builds on an earlier one, its *base*: it reuses the base's packs and adds only the objects that they
//! lack. A *full* checkpoint has no base.
//!
//! Each checkpoint is one commit without a parent. The commit contains `tree/` (the work tree), `agent/` (the coding agent's
//! files) and `manifest` (all metadata). For the Nth repository it also contains `lfs/N/` (git-lfs objects) and, if that
//! repository uses a different hash function than the checkpoint, `foreign/N` (a pack of the repository's objects). In a tree without a
//! repository, `before-setup/` has the contents that the setup has overwritten.

mod as_committed;
mod base;
mod beside;
mod caches;
mod changed_texts;
mod checkout;
pub mod commit;
mod comparison;
mod config;
mod contents;
mod databases;
mod delivery;
mod encodings;
mod error;
mod file_kinds;
mod git;
mod hash;
mod history;
mod history_parts;
mod in_place;
mod index;
mod inputs;
mod left_out;
mod linked;
mod local_branch;
mod location;
mod manifest;
mod merge;
mod mirror;
mod new_commits;
mod outdated;
mod outer_rules;
mod pack;
mod parallel;
mod patches;
mod personal;
mod pull;
mod pushes;
mod repository;
mod restore;
mod secrets;
mod shared;
mod sources;
mod spare;
mod sparse;
mod stat_cache;
mod state;
mod store;
mod surroundings;
mod survey;
mod take;
mod test_changes;
mod test_settings;
mod tree_objects;
mod tree_writer;
mod turn_diff;
mod unchanged;
mod value_search;
mod variant;
mod vault;
mod workbench;
mod worktree;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use base::{Base, BaseRule};
pub use beside::{WORKSPACE_MARKER, place_worktrees, set_aside, worktree_label};
pub use caches::{CACHE_NAMES, is_cache};
pub use changed_texts::ChangedText;
pub use checkout::Destination;
pub use comparison::{Comparison, Sides};
pub use contents::tree::{complete_tree, follow_submodules, prepare_merge, withdraw_lfs};
pub use contents::{LfsObject, LfsOrder, Route as SupplyRoute, Supplier};
pub use delivery::{
    BeforeSetup, Cause, Delivered, LeftOut, LiveTree, MASK_MARK, PlainTree, Reason, Refusal, Route,
    SETUP_NOTE, STAND_IN_FOLDER, SetupWatch, forget_setup_edits, note_start,
};
pub use encodings::{hide_values, overwrite_encoded};
pub use error::{CheckoutObstacle, Error, Result};
pub use file_kinds::FileKind;
pub use inputs::{LAYER_MARKER, file_hash, inputs_hash, inputs_hash_with, make_mount_points};
pub use local_branch::LocalBranch;
pub use location::{Baseline, WorkLocation, locate_work, work_directory};
pub use merge::{
    CONFLICT_LIST, Conflict, MergePlan, Merged, Side, TaskRun, Tip, record_conflicts, unresolved_conflicts,
};
pub use mirror::{Anonymous, Mirror, PinnedServer, Refs, Remote, RemoteBranch};
pub use patches::{FileSummary, Patches, Span};
pub use pull::{
    BranchName, HAS_OWN_COMMITS, OutgoingBranch, OutgoingCommit, PULLED_TRAILER, PullOptions, SessionClone,
};
pub use pushes::{PUSH_REFS, PushRef, PushState, ReceivedPush};
pub use secrets::Secrets;
pub use shared::{Check, PackDir, SharedHistory};
pub use sources::Sources;
pub use spare::{SpareDir, Template};
pub use stratavore_settings::project::{CheckSettings, PreviewSettings, Services, Settings};
pub use surroundings::Surroundings;
pub use test_changes::{TestChanges, is_test};
pub use turn_diff::MERGED_REFS;
pub use value_search::Searches;
pub use variant::{Overlay, REVIEW_GUIDE, REVIEW_PATCH, REVIEW_TASK, Variant};
pub use vault::{Vault, would_leave_out};
pub use workbench::{
    Conflicts, Contender, Examination, ForeignCommits, Merge, Ownership, Pairing, Push, Restack, Signer,
    Target, TargetCommit, TargetSurvey, Workbench, WorkflowRefusal, find_keys, has_git_lfs,
};
pub use worktree::{clone_for_sandbox, clone_work_tree, main_work_tree, remote_urls, switch_to_new_branch};

/// The size limit for a file in a checkpoint. A larger file is included only if the repository already has its content.
pub const FILE_BYTES_MAX: u64 = 50_000_000;

/// A progress callback. It is called on the caller's thread.
pub type Progress<'a> = &'a dyn Fn(ProgressReport);

/// Is told of a shared pack as soon as its file is complete, on any thread, with an estimate of the bytes that are still to come.
pub type OnPack = Box<dyn Fn(Pack, u64) + Send + Sync>;

/// The progress of a long job. `done` and `total` count files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ProgressReport {
    /// What the job is doing, such as "reading files".
    pub what: &'static str,
    pub done: u64,
    pub total: u64,
}

/// A file in git's pack format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pack {
    /// The pack's name is the checksum at the end of the file, which covers all bytes before it. It has 40 or 64 hex digits.
    pub name: String,
    /// The size of the file.
    pub bytes: u64,
    /// Whether the pack holds committed history that all sessions of the project share.
    pub shared: bool,
    /// A number that distinguishes several stored copies of the same pack. It is 0 in a new pack; the caller sets it.
    pub copy: u64,
}

/// A shared pack of committed history, with a description of its contents. The description can be large, because it grows with
/// the number of refs in the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub pack: Pack,
    /// All shared packs that this one builds on.
    pub needs: Vec<Pack>,
    /// The objects that `pack` and the packs in `needs` hold together, for each repository.
    pub holds: Vec<ReachableObjects>,
    /// The ids of the blobs in those packs that hold git-lfs objects.
    pub lfs: Vec<String>,
    /// Whether those packs hold only what a host fetched from the project's repository. The caller sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fetched: bool,
}

/// The set of all git objects that are reachable from the object ids in `tips`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachableObjects {
    pub tips: Vec<String>,
    /// The commits at which a shallow clone is cut off, sorted. Their parents are not followed.
    pub shallow: Vec<String>,
    /// Whether the repository is a partial clone, in which any tree or blob might be absent.
    pub partial: bool,
}

/// A session's work tree, git state and coding-agent files at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    pub commit: String,
    /// Hash of the work tree alone.
    pub tree: String,
    /// All packs that a restore needs, in order.
    pub packs: Vec<Pack>,
    /// How many delivered files differ from the session's first checkpoint, or from [`Self::moved_base`].
    pub files_changed: u32,
    /// Descriptions of at most 20 paths that were left out, the most unexpected first.
    pub left_out: Vec<String>,
    /// How many paths, commits and stashes were left out although git does not ignore them. If this is not 0, deleting the work tree loses work.
    pub unsaved: u32,
    /// How many files and databases it has in an earlier version than the rest, or not at all, because they are large or busy. They follow
    /// the unsaved paths in `left_out`.
    #[serde(skip_serializing_if = "is_zero")]
    pub outdated: u32,
    /// The data that the next checkpoint of the session inherits.
    pub line: Lineage,
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Checkpoint {
    /// The lines of `left_out` that [`Self::outdated`] counts.
    pub fn outdated_lines(&self) -> impl Iterator<Item = &str> {
        self.left_out.iter().skip(self.unsaved as usize).take(self.outdated as usize).map(String::as_str)
    }

    /// See [`WorkLocation::worktree`].
    #[must_use]
    pub fn worktree(&self) -> Option<&str> {
        self.line.location.as_ref()?.worktree.as_deref()
    }
}

/// Data that each checkpoint of a session passes to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// The git tree against which changed files are counted. Normally this is the tree of the session's first checkpoint.
    origin: String,
    /// The commit of the checkpoint that has the tree `origin`, if not all of that may be delivered.
    #[serde(skip_serializing_if = "String::is_empty")]
    origin_commit: String,
    /// How many files had changed before `origin` was chosen. It is 0 unless the first checkpoint's tree was unavailable on some
    /// machine, so that a later tree had to become `origin`.
    changed_before: u32,
    /// The commit of the latest full checkpoint. When the requested base needs too many packs, a new checkpoint builds on this
    /// one instead.
    floor: String,
    /// How many packs at the start of `Checkpoint::packs` belong to that full checkpoint.
    floor_packs: usize,
    /// The commit of the checkpoint that the session began with, if that is no longer `floor`. It is empty if that checkpoint is lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<String>,
    /// Where a local repository has these commits, the work tree and HEAD can be restored without any shared pack. `None` if no
    /// short list of commits is enough for that.
    anchors: Option<Vec<String>>,
    /// Set if the work tree is only a subdirectory of a git repository: its location in that repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    within: Option<manifest::SubtreeLocation>,
    /// The subdirectory of the tree in which the coding agent works. Empty for the top.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub start_in: String,
    /// What [`locate_work`] said when the checkpoint was taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<Box<WorkLocation>>,
    /// `None` while no host knows a target branch for the session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<Box<Base>>,
    /// The branch that a person had checked out when they uploaded the session's first files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uploaded_branch: Option<String>,
    /// The branch of a remote that that one follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uploaded_upstream: Option<String>,
    /// Their HEAD at that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uploaded_commit: Option<String>,
}

impl Lineage {
    fn first_commit(&self) -> &str {
        self.first.as_deref().unwrap_or(&self.floor)
    }
}

/// What a checkpoint does about files and databases of a megabyte or more that have changed since the last one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LargeFiles {
    #[default]
    Store,
    /// They keep their last version, and count as [`Checkpoint::outdated`]. A checkpoint without a base stores them anyway.
    Defer,
}

/// The arguments of [`Vault::take`].
#[derive(Clone, Copy)]
pub struct CheckpointRequest<'a> {
    /// The session's work tree.
    pub tree: &'a Path,
    /// The directory in which the coding agent keeps its own files. `None` if the tree is a person's own, from which a session starts.
    pub agent_dir: Option<&'a Path>,
    /// The files or directories to include, relative to `agent_dir`. They do not have to exist.
    pub agent_files: &'a [PathBuf],
    /// The checkpoint whose packs the new checkpoint reuses. The cluster must have stored those packs, and must keep them.
    pub base: Option<&'a Checkpoint>,
    /// The most recent checkpoint, which can be newer than `base`. If there is a base and nothing has changed since then, no checkpoint is taken.
    pub last: Option<&'a Checkpoint>,
    /// How the tree was when the session began.
    pub baseline: Option<&'a Baseline>,
    /// Decides [`Lineage::base`]. Without it, that stays as it is.
    pub base_rule: Option<&'a BaseRule>,
    pub large_files: LargeFiles,
    /// The shared packs that the project already has.
    pub histories: &'a [History],
    /// An uncommitted file, a new commit or a new stash that contains one of these values is left out. Values that are committed or shorter than 8 bytes are ignored.
    pub secrets: &'a [String],
}

impl std::fmt::Debug for CheckpointRequest<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Take").field("tree", &self.tree).field("base", &self.base).finish_non_exhaustive()
    }
}

/// A new checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCheckpoint {
    pub checkpoint: Checkpoint,
    /// The packs that were just written, including the pack of `history`. [`Vault::pack_path`] gives the location of each.
    pub new_packs: Vec<Pack>,
    /// The new shared pack, if one was needed. Of a large history it is the last part, and needs the others.
    pub history: Option<History>,
    /// A further new shared pack, on which that of `history` builds. It has only the remote's default branch, so clones that lack this
    /// tree's other branches can use it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trunk: Option<History>,
    /// Tells a person which of their files the session gets from git instead of from the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

impl NewCheckpoint {
    /// The descriptions of the new shared packs, in the order in which to store them. A part of a history promises no commit by itself.
    #[must_use]
    pub fn descriptions(&self) -> Vec<History> {
        let parts = self
            .history
            .iter()
            .flat_map(|history| &history.needs)
            .filter(|pack| self.new_packs.contains(pack))
            .filter(|pack| self.trunk.as_ref().is_none_or(|trunk| trunk.pack != **pack));
        parts
            .map(|pack| History { pack: pack.clone(), ..History::default() })
            .chain(self.trunk.clone())
            .chain(self.history.clone())
            .collect()
    }
}

/// A file that differs between two checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub path: String,
    /// `added`, `modified` or `deleted`.
    pub kind: String,
}

/// The branch that [`Vault::pull`] has set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulledBranch {
    pub branch: String,
    pub commit: String,
    /// How many files the session and its predecessors have changed on it.
    pub files_changed: u32,
    /// The branches that were set for the session's worktrees and other branches.
    pub others: Vec<String>,
    /// Messages that tell the user what the branch lacks, and what it has besides the session's work.
    pub notes: Vec<String>,
}
