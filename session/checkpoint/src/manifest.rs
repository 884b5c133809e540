//! A checkpoint is stored as a git commit. Its manifest is a JSON file in that commit. The manifest holds everything besides
//! file contents, such as the state of git repositories, permissions and empty directories.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use crate::delivery::SetupEdits;
use crate::error::{Result, damaged_error};
use crate::git::is_object_id;
use crate::state::RepositoryState;
use crate::survey::DiskEntry;

pub(crate) const VERSION: u32 = 1;

/// A file name or other byte string. It need not be UTF-8, so each byte is written to JSON as one character.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct ByteString(pub(crate) Vec<u8>);

impl From<String> for ByteString {
    fn from(text: String) -> Self {
        Self(text.chars().map(|c| c as u8).collect())
    }
}

impl From<ByteString> for String {
    fn from(raw: ByteString) -> Self {
        raw.0.into_iter().map(char::from).collect()
    }
}

impl std::borrow::Borrow<[u8]> for ByteString {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for ByteString {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Where a session's work tree lies within a git repository. It is used if the work tree is a subdirectory of the repository
/// rather than its root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubtreeLocation {
    /// The subdirectory's path within the repository. It ends with a slash.
    pub(crate) prefix: ByteString,
    /// The commit that the repository's `HEAD` points to, if any.
    pub(crate) head: Option<String>,
    /// The ignore rules from above the subdirectory, as they apply inside it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ignore_rules: Vec<String>,
    /// The files were taken [without hidden edits](crate::as_committed), which releases up to 0.6.0 did not do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_as_committed: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    /// The repositories in the work tree, outer ones before nested ones.
    pub(crate) repositories: Vec<RepositoryState>,
    /// The metadata of the work tree.
    pub(crate) tree: TreeMetadata,
    /// The metadata of the files that the coding agent keeps for itself, in a directory of its own.
    pub(crate) agent: TreeMetadata,
    /// Files that the checkpoint includes although the user's git would not commit them as they are: it ignores them, or it
    /// [encrypts them or hides their edits](crate::as_committed). So some can be tracked. They must never be delivered.
    pub(crate) carried: BTreeSet<ByteString>,
    /// Files whose current content was left out, for example because it holds a secret or is too large. If such a file is
    /// committed in its repository, the checkpoint has the committed version.
    pub(crate) withheld: BTreeSet<ByteString>,
    /// Files that the checkpoint has as git has them, and not as the session saw them: encrypted, or without a hidden edit.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) encrypted: BTreeSet<ByteString>,
    /// Where a secret is that keeps commits out of the recorded HEAD of a repository. That HEAD must not be published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withheld_head: Option<String>,
    /// Those of a tree that began without a repository. A repository has its own.
    #[serde(default, skip_serializing_if = "SetupEdits::is_empty")]
    pub(crate) setup_edits: SetupEdits,
}

impl Manifest {
    /// The prefix of the top repository's linked worktree that has `path`. It is empty for a path of the top itself.
    pub(crate) fn worktree_of(&self, path: &[u8]) -> &[u8] {
        crate::linked::worktree_of(&self.repositories, path)
    }

    /// Parses and validates a manifest. In the error messages, "it" is the checkpoint.
    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| damaged_error(format!("its manifest is unreadable ({error})")))?;
        if manifest.version != VERSION {
            return Err(damaged_error("another version of Stratavore made it"));
        }
        for repository in &manifest.repositories {
            // `reach` describes the git objects that the repository needs: those reachable from the ids in `tips`, without going
            // past the commits in `shallow`. These ids become arguments of git, so they must not look like options.
            let needed = &repository.reach;
            if !needed.tips.iter().chain(&needed.shallow).chain(&repository.head).all(|id| is_object_id(id)) {
                return Err(damaged_error("its manifest has an object id that is not a hash"));
            }
        }
        Ok(manifest)
    }
}

/// The metadata that git's trees do not store.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TreeMetadata {
    /// The most common permissions of plain files, executables and directories, in this order. They are computed for each
    /// checkpoint. With fixed values, a user with an uncommon umask would have every path listed in `unusual`.
    usual: [u32; 3],
    /// The permissions of all paths that differ from `usual`.
    unusual: BTreeMap<ByteString, u32>,
    /// Directories that contain no file of the checkpoint.
    pub(crate) empty: BTreeSet<ByteString>,
}

// The modes by which git distinguishes the kinds of tree entries. A `kind` in this file is one of these values, whereas the
// `mode` of a `DiskEntry` holds its Unix permissions.
pub(crate) const DIRECTORY: u32 = 0o040_000;
pub(crate) const FILE: u32 = 0o100_644;
pub(crate) const EXECUTABLE: u32 = 0o100_755;
pub(crate) const LINK: u32 = 0o120_000;
pub(crate) const SUBMODULE_MODE: u32 = 0o160_000;

impl TreeMetadata {
    /// Collects the metadata of these entries. `files` must be sorted by path.
    pub(crate) fn from_entries(files: &[DiskEntry], directories: &[DiskEntry]) -> Self {
        let mut metadata = Self { usual: [0o644, 0o755, 0o755], ..Self::default() };
        for (usual, kind) in metadata.usual.iter_mut().zip([FILE, EXECUTABLE, DIRECTORY]) {
            let entries_of_kind = || files.iter().chain(directories).filter(|entry| entry.kind == kind);
            let mut counts = HashMap::<u32, usize>::new();
            entries_of_kind().for_each(|entry| *counts.entry(entry.mode).or_default() += 1);
            *usual = counts
                .into_iter()
                .max_by_key(|(mode, count)| (*count, *mode))
                .map_or(*usual, |(mode, _)| mode);
            let others = entries_of_kind().filter(|entry| entry.mode != *usual);
            metadata.unusual.extend(others.map(|entry| (ByteString(entry.path.clone()), entry.mode)));
        }
        for directory in directories {
            let prefix = [&directory.path[..], b"/"].concat();
            let next = files.get(files.partition_point(|file| file.path < prefix));
            if !next.is_some_and(|file| file.path.starts_with(&prefix)) {
                metadata.empty.insert(ByteString(directory.path.clone()));
            }
        }
        metadata
    }

    /// Returns metadata that gives every path the default permissions. Use it when the original permissions do not matter.
    pub(crate) fn with_default_permissions() -> Self {
        Self::from_entries(&[], &[])
    }

    /// What this says about the paths for which `new_path` gives a path.
    pub(crate) fn select(&self, new_path: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Self {
        let moved = |path: &ByteString| new_path(&path.0).map(ByteString);
        Self {
            usual: self.usual,
            unusual: self.unusual.iter().filter_map(|(path, mode)| Some((moved(path)?, *mode))).collect(),
            empty: self.empty.iter().filter_map(moved).collect(),
        }
    }

    /// Takes over what `other` says about paths that this says nothing about.
    pub(crate) fn absorb(&mut self, other: Self) {
        self.unusual = other.unusual.into_iter().chain(std::mem::take(&mut self.unusual)).collect();
        self.empty.extend(other.empty);
    }

    pub(crate) fn permissions_of(&self, path: &[u8], kind: u32) -> u32 {
        let usual = match kind {
            DIRECTORY => self.usual[2],
            EXECUTABLE => self.usual[1],
            _ => self.usual[0],
        };
        self.unusual.get(path).unwrap_or(&usual) & 0o777
    }
}
