//! Takes, restores, compares and pulls checkpoints. A checkpoint is the state of a session at one moment: its work tree, the git
//! state of the repositories in it, and the agent program's own files. It is kept as git objects in a [`Vault`], a private
//! directory apart from the user's repository, and travels as git packs, which the caller stores on the cluster. The crate is
//! synchronous, runs the `git` program and uses no network. See `docs/checkpoints.md`. These are the main steps:
//!
//! ```text
//! survey (which files) + state (of each repository) -> hash -> one commit -> history, pack -> packs
//! packs -> vault -> restore, rewind, diff, pull
//! ```
//!
//! Each checkpoint is one commit without a parent. Its tree holds `tree/` (the work tree), `agent/` (the agent program's files),
//! `manifest` (all metadata) and, for the Nth repository, `lfs/N/` (git-lfs objects) and `foreign/N` (a pack of its objects, if
//! it uses another hash function than the checkpoint).

mod config;
mod error;
mod git;
mod hash;
mod history;
mod index;
mod manifest;
mod pack;
mod place;
mod pull;
mod repository;
mod restore;
mod settings;
mod state;
mod store;
mod survey;
mod take;
mod texts;
mod vault;
mod worktree;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use error::{Error, Result};
pub use settings::Settings;
pub use texts::ChangedText;
pub use vault::Vault;
pub use worktree::{branch, worktree};

/// A larger file enters a checkpoint only if the repository already has its content.
pub const FILE_BYTES_MAX: u64 = 50_000_000;

/// A progress callback. It is called on the caller's thread.
pub type Progress<'a> = &'a dyn Fn(Step);

/// How far a long job is, in files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Step {
    pub what: &'static str,
    pub done: u64,
    pub total: u64,
}

/// A file in git's pack format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pack {
    /// The checksum with which the file ends and which covers all bytes before it: 40 or 64 hex digits.
    pub name: String,
    pub bytes: u64,
    /// Whether the pack holds committed history that all sessions of the project share.
    pub shared: bool,
    /// Set by the caller, to tell stored copies of the same bytes apart; 0 in a new pack.
    pub copy: u64,
}

/// Describes the contents of a shared pack. The description grows with the number of refs in the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub pack: Pack,
    /// All shared packs that this one builds on.
    pub needs: Vec<Pack>,
    /// What these packs hold together, for each repository.
    pub holds: Vec<Reach>,
    /// The blobs in them that are objects of git-lfs.
    pub lfs: Vec<String>,
}

/// All objects reachable from a set of tips.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    pub tips: Vec<String>,
    /// Commits whose parents do not count, sorted.
    pub shallow: Vec<String>,
    /// Whether the repository is a partial clone, in which any tree or blob may be absent.
    pub partial: bool,
}

/// Work tree, git state and agent files of one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    pub commit: String,
    /// Hash of the work tree alone.
    pub tree: String,
    /// Everything that a restore needs, in order.
    pub packs: Vec<Pack>,
    /// How many files differ from the session's first checkpoint.
    pub files_changed: u32,
    /// Descriptions of at most 20 paths that were left out, the most unexpected first.
    pub left_out: Vec<String>,
    /// How many things were left out although git does not ignore them. Unless 0, removing the tree loses work.
    pub unsaved: u32,
    pub line: Line,
}

/// State that each checkpoint of a session passes to the next. Opaque outside this crate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Line {
    /// The git tree against which changed files are counted.
    origin: String,
    /// How many files had changed before `origin`.
    changed_before: u32,
    /// The commit of the last checkpoint that built on no other.
    floor: String,
    /// How many of the first entries of `Checkpoint::packs` belong to `floor`.
    floor_packs: usize,
    /// A repository that has these commits needs no shared pack for the work tree and HEAD. `None` if no short list of commits
    /// suffices.
    anchors: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    within: Option<manifest::Within>,
}

/// The arguments of [`Vault::take`].
#[derive(Clone, Copy)]
pub struct Take<'a> {
    pub tree: &'a Path,
    pub agent_dir: Option<&'a Path>,
    /// Files or folders relative to `agent_dir`; they may be missing.
    pub agent_files: &'a [PathBuf],
    /// The checkpoint to build on. The cluster must have stored it, and must keep it.
    pub base: Option<&'a Checkpoint>,
    /// The previous checkpoint. No new one is made if nothing differs from it.
    pub last: Option<&'a Checkpoint>,
    /// The shared packs that the project already has.
    pub histories: &'a [History],
    /// An uncommitted file that holds one of these values is left out. Values under 8 bytes do not count.
    pub secrets: &'a [String],
}

impl std::fmt::Debug for Take<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Take").field("tree", &self.tree).field("base", &self.base).finish_non_exhaustive()
    }
}

/// A new checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    pub checkpoint: Checkpoint,
    /// Stored at [`Vault::pack_path`]; includes the pack of `history`.
    pub new_packs: Vec<Pack>,
    pub history: Option<History>,
}

/// A file that differs between two checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub path: String,
    /// `added`, `modified` or `deleted`.
    pub kind: String,
}

/// What [`Vault::pull`] made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulled {
    pub branch: String,
    pub commit: String,
    /// Sentences for the person about what the branch lacks.
    pub notes: Vec<String>,
}
