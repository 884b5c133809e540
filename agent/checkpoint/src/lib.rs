//! Checkpoints of a work tree, its git state and an agent's files, kept as git objects beside the person's repository.
//! Synchronous; drives the `git` program and knows no network. See `docs/checkpoints.md`.
//!
//! ```text
//! survey (which files) + state (of each repository) -> hash -> one commit -> history, pack -> packs
//! packs -> vault -> restore, rewind, diff, pull
//! ```
//!
//! The commit has no parent. Its tree holds `tree/`, `agent/`, `lfs/N/`, `foreign/N` and `manifest`.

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

/// A larger file is taken only if the repository has its content anyway.
pub const FILE_BYTES_MAX: u64 = 50_000_000;

/// Called on the caller's thread.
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
    /// History, stored once for the project.
    pub shared: bool,
    /// Set by the caller, to tell stored copies of the same bytes apart; 0 in a new pack.
    pub copy: u64,
}

/// Describes a shared pack. Grows with the refs of the repository.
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
    /// Of a partial clone: any tree or blob may be absent.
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
    /// Against the first checkpoint of this line.
    pub files_changed: u32,
    /// At most 20, the most unexpected first.
    pub left_out: Vec<String>,
    /// How many things were left out although git does not ignore them. Unless 0, removing the tree loses work.
    pub unsaved: u32,
    pub line: Line,
}

/// State that a checkpoint passes to the next. Opaque outside this crate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Line {
    /// The work tree against which changes are counted, and how many there were before it.
    origin: String,
    changed_before: u32,
    /// The last checkpoint that built on no other, and how many of the packs are its own.
    floor: String,
    floor_packs: usize,
    /// A repository with these commits needs no shared pack for the work tree and HEAD. None: there is no such short list.
    anchors: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    within: Option<manifest::Within>,
}

/// What [`Vault::take`] is asked for.
#[derive(Clone, Copy)]
pub struct Take<'a> {
    pub tree: &'a Path,
    pub agent_dir: Option<&'a Path>,
    /// Files or folders relative to `agent_dir`; they may be missing.
    pub agent_files: &'a [PathBuf],
    /// A checkpoint that the store has and retains.
    pub base: Option<&'a Checkpoint>,
    pub last: Option<&'a Checkpoint>,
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
