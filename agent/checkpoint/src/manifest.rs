//! The manifest: the JSON file in a checkpoint's commit that holds everything besides file contents, such as git state,
//! permissions and empty directories.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use crate::error::{Result, damaged};
use crate::git::is_id;
use crate::state::State;
use crate::survey::DiskEntry;

pub(crate) const VERSION: u32 = 1;

/// Bytes that are written to JSON as one character each, since file names need not be UTF-8.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct Raw(pub(crate) Vec<u8>);

impl From<String> for Raw {
    fn from(text: String) -> Self {
        Self(text.chars().map(|c| c as u8).collect())
    }
}

impl From<Raw> for String {
    fn from(raw: Raw) -> Self {
        raw.0.into_iter().map(char::from).collect()
    }
}

impl std::borrow::Borrow<[u8]> for Raw {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Raw {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The location of a tree that is only a part of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Within {
    /// Ends with a slash.
    pub(crate) prefix: Raw,
    pub(crate) head: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    /// The repositories in the work tree, outer ones before nested ones.
    pub(crate) repositories: Vec<State>,
    pub(crate) tree: TreeMetadata,
    pub(crate) agent: TreeMetadata,
    /// Files that are ignored but included anyway: they must not enter any commit.
    pub(crate) carried: BTreeSet<Raw>,
    /// Files whose current content was left out. The checkpoint has their committed content, if there is any.
    pub(crate) withheld: BTreeSet<Raw>,
}

impl Manifest {
    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| damaged(format!("its manifest is unreadable ({error})")))?;
        if manifest.version != VERSION {
            return Err(damaged("another version of Stratavore made it"));
        }
        for state in &manifest.repositories {
            // These ids become arguments of git, so they must not look like options.
            if !state.reach.tips.iter().chain(&state.reach.shallow).chain(&state.head).all(|id| is_id(id)) {
                return Err(damaged("its manifest has an object id that is not a hash"));
            }
        }
        Ok(manifest)
    }
}

/// The metadata that git's trees do not store.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TreeMetadata {
    /// The most common permissions of plain files, executables and directories. With fixed defaults, every path would be an
    /// exception under another umask.
    usual: [u32; 3],
    /// The permissions of all paths that differ from `usual`.
    unusual: BTreeMap<Raw, u32>,
    /// Directories that contain no file of the checkpoint.
    pub(crate) empty: BTreeSet<Raw>,
}

pub(crate) const DIRECTORY: u32 = 0o040_000;
pub(crate) const FILE: u32 = 0o100_644;
pub(crate) const EXECUTABLE: u32 = 0o100_755;
pub(crate) const LINK: u32 = 0o120_000;
pub(crate) const SUBMODULE: u32 = 0o160_000;

impl TreeMetadata {
    pub(crate) fn of(files: &[DiskEntry], directories: &[DiskEntry]) -> Self {
        let mut shape = Self { usual: [0o644, 0o755, 0o755], ..Self::default() };
        for (usual, kind) in shape.usual.iter_mut().zip([FILE, EXECUTABLE, DIRECTORY]) {
            let all = || files.iter().chain(directories).filter(|found| found.kind == kind);
            let mut counts = HashMap::<u32, usize>::new();
            all().for_each(|found| *counts.entry(found.mode).or_default() += 1);
            *usual =
                counts.into_iter().max_by_key(|(mode, count)| (*count, *mode)).map_or(*usual, |most| most.0);
            let others = all().filter(|found| found.mode != *usual);
            shape.unusual.extend(others.map(|found| (Raw(found.path.clone()), found.mode)));
        }
        for directory in directories {
            let prefix = [&directory.path[..], b"/"].concat();
            let next = files.get(files.partition_point(|file| file.path < prefix));
            if !next.is_some_and(|file| file.path.starts_with(&prefix)) {
                shape.empty.insert(Raw(directory.path.clone()));
            }
        }
        shape
    }

    /// Default permissions, for files whose own permissions do not matter.
    pub(crate) fn plain() -> Self {
        Self::of(&[], &[])
    }

    pub(crate) fn mode(&self, path: &[u8], kind: u32) -> u32 {
        let usual = match kind {
            DIRECTORY => self.usual[2],
            EXECUTABLE => self.usual[1],
            _ => self.usual[0],
        };
        self.unusual.get(path).unwrap_or(&usual) & 0o777
    }
}
