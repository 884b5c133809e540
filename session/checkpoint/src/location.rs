//! Decides where a session's work is: at the top of its tree, or in a linked worktree. Checks ask the live tree, and each checkpoint
//! records the answer for `pull`, diffs and successors, so all of them see the same files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{Error, Result, WithPath};
use crate::git::{bytes_to_path, path_to_bytes, split_at_nul};
use crate::index::parse_entry;
use crate::manifest::SUBMODULE_MODE;
use crate::repository::{Repository, read_regular_file};
use crate::{FILE_BYTES_MAX, LAYER_MARKER, beside, linked, personal};

/// How a tree and its linked worktrees were before a session worked in them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// A hash of HEAD and the uncommitted files, by [`Checkout::name`].
    digests: BTreeMap<String, String>,
    /// The worktree that has the work which a fork has inherited.
    inherited: Option<String>,
}

/// Where the work is in a tree that has linked worktrees.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkLocation {
    /// Its path in the tree, with a slash at the end. `None` if the work is at the top.
    pub worktree: Option<String>,
    /// Describes the work that is not there, and is therefore neither checked nor handed on.
    pub elsewhere: Vec<String>,
    /// How many of `elsewhere`, from the first, are linked worktrees.
    pub other_worktrees: usize,
}

impl Baseline {
    /// `inherited` is the worktree with the work in the checkpoint from which the tree was made.
    pub fn read(tree: &Path, inherited: Option<String>) -> Result<Self> {
        let Some(top) = open(tree)? else { return Ok(Self::default()) };
        let mut digests = BTreeMap::new();
        for dir in linked::worktrees_of(&top).iter().chain([&top.top]) {
            // A person's other worktrees are only noted, since they can be many and are never the session's.
            let checkout = if is_saved(&top, dir) { Checkout::read(&top, dir)? } else { None };
            let digest = checkout.map(|checkout| checkout.digest()).transpose()?;
            digests.insert(name_of(&top, dir), digest.unwrap_or_default());
        }
        Ok(Self { digests, inherited })
    }
}

/// The directory with a session's work: `tree`, or a linked worktree in it. See [`locate_work`].
pub fn work_directory(tree: &Path, baseline: Option<&Baseline>) -> Result<PathBuf> {
    let worktree = locate_work(tree, baseline)?.and_then(|location| location.worktree);
    Ok(worktree
        .map_or_else(|| tree.into(), |name| beside::on_disk(tree, name.trim_end_matches('/').as_bytes())))
}

/// The work is at the top if the session has changed anything there, and otherwise in the linked worktree in which it has changed the
/// most files. Returns `None` without linked worktrees, and for the sessions of earlier releases, which have no baseline.
pub fn locate_work(tree: &Path, baseline: Option<&Baseline>) -> Result<Option<WorkLocation>> {
    match open(tree)?.zip(baseline) {
        Some((top, baseline)) => locate_in(&top, baseline),
        None => Ok(None),
    }
}

pub(crate) fn locate_in(repository: &Repository, baseline: &Baseline) -> Result<Option<WorkLocation>> {
    let mut dirs = linked::worktrees_of(repository);
    dirs.retain(|dir| is_saved(repository, dir) || !baseline.digests.contains_key(&name_of(repository, dir)));
    if dirs.is_empty() {
        return Ok(None);
    }
    let Some(top) = Checkout::read(repository, &repository.top)? else { return Ok(None) };
    let mut changed = Vec::new();
    for dir in &dirs {
        if let Some(checkout) = Checkout::read(repository, dir)?
            && (baseline.inherited.as_ref() == Some(&checkout.name) || checkout.has_changed(baseline)?)
        {
            changed.push(checkout);
        }
    }
    changed
        .sort_by_cached_key(|checkout| (std::cmp::Reverse(checkout.files_changed()), checkout.name.clone()));
    let is_top_changed = top.has_changed(baseline)?;
    // A checkpoint lacks the files of a worktree whose name is absolute.
    let chosen = changed.iter().find(|checkout| !is_top_changed && !checkout.name.starts_with('/'));
    let work = chosen.unwrap_or(&top);
    let mut elsewhere = Vec::new();
    let mut other_worktrees = 0;
    for other in changed.iter().chain([&top]).filter(|other| other.name != work.name) {
        if other.uncommitted.is_empty() && work.has_commits_of(other)? {
            continue;
        }
        other_worktrees += usize::from(!other.name.is_empty());
        elsewhere.push(match other.name.trim_end_matches('/') {
            "" => "the work that was at the top of the tree before the session began".into(),
            name => format!("the work in the worktree {}", beside::worktree_label(name)),
        });
    }
    Ok(Some(WorkLocation {
        worktree: chosen.map(|checkout| checkout.name.clone()),
        elsewhere,
        other_worktrees,
    }))
}

fn open(tree: &Path) -> Result<Option<Repository>> {
    match Repository::open_work_tree(&tree.canonicalize().with_path(tree)?) {
        Err(Error::NoGit) => Ok(None),
        other => other,
    }
}

/// Whether checkpoints have the files of this worktree.
fn is_saved(top: &Repository, dir: &Path) -> bool {
    !name_of(top, dir).starts_with('/')
}

fn name_of(top: &Repository, dir: &Path) -> String {
    let name =
        beside::name_of(&top.top, dir).unwrap_or_else(|| dir.strip_prefix(&top.top).unwrap_or(dir).into());
    name.join("").to_string_lossy().into_owned()
}

/// The top of a tree, or one linked worktree.
struct Checkout {
    /// Its path with a slash at the end: relative if it is in the tree, and empty for the top.
    name: String,
    repository: Repository,
    head: Option<String>,
    uncommitted: BTreeSet<Vec<u8>>,
}

impl Checkout {
    fn read(top: &Repository, dir: &Path) -> Result<Option<Self>> {
        let found = if dir == top.top { Some(top.clone()) } else { Repository::open_work_tree(dir)? };
        let Some(repository) = found else { return Ok(None) };
        let status = repository
            .query_without_filters("status --porcelain -z -uall --no-renames --ignore-submodules=dirty");
        let worktrees = linked::worktrees_of(top);
        let is_work = |name: &&[u8]| {
            let path = dir.join(bytes_to_path(name));
            !worktrees.contains(&path)
                && !path.ends_with(personal::LOCAL_SETTINGS)
                && !path.ends_with(LAYER_MARKER)
        };
        let output = status.run()?;
        let mut uncommitted: BTreeSet<_> = split_at_nul(&output)
            .filter_map(|record| record.get(3..))
            .filter(is_work)
            .map(Vec::from)
            .collect();
        // `git status` would run the filters of a submodule to look into it.
        if dir.join(".gitmodules").exists() {
            let index = repository.query("ls-files -z --stage").run()?;
            let entries = split_at_nul(&index).filter_map(parse_entry);
            for (path, _) in entries.filter(|(_, (mode, ..))| *mode == SUBMODULE_MODE) {
                let inner = dir.join(bytes_to_path(path));
                if inner != dir
                    && inner.canonicalize().is_ok_and(|real| real == inner)
                    && let Some(submodule) = Self::read(top, &inner)?
                {
                    uncommitted.extend(submodule.uncommitted.iter().map(|name| [path, b"/", name].concat()));
                }
            }
        }
        Ok(Some(Self { name: name_of(top, dir), head: repository.resolve("HEAD")?, repository, uncommitted }))
    }

    fn digest(&self) -> Result<String> {
        let mut hash = Sha256::new_with_prefix(self.head.as_deref().unwrap_or_default());
        let full = |name: &[u8]| self.repository.top.join(bytes_to_path(name));
        // Without its filter, a file looks changed or not depending on its time, which a move resets. So its size counts instead.
        let has_filters = self.repository.config.iter().any(|(key, _)| key.starts_with("filter."));
        let list = || self.repository.query("ls-files -z -- . :(exclude,attr:!filter)").run();
        let listing = has_filters.then(list).transpose()?.unwrap_or_default();
        let filtered = BTreeSet::from_iter(split_at_nul(&listing));
        for name in &filtered {
            hash.update(full(name).metadata().map_or(0, |found| found.len()).to_le_bytes());
        }
        for name in self.uncommitted.iter().filter(|name| !filtered.contains(&name[..])) {
            hash.update(name);
            hash.update(fingerprint(&full(name)));
        }
        Ok(short_hex(hash))
    }

    /// The commit at which a worktree was made.
    fn first_commit(&self) -> Option<String> {
        linked::first_commit(&read_regular_file(&self.repository.git_dir.join("logs/HEAD"))?)
    }

    fn has_changed(&self, baseline: &Baseline) -> Result<bool> {
        Ok(match baseline.digests.get(&self.name) {
            Some(digest) => *digest != self.digest()?,
            None => !self.uncommitted.is_empty() || self.head != self.first_commit(),
        })
    }

    fn files_changed(&self) -> usize {
        let compare = |first: String| {
            self.repository.query("diff-tree -r -z --name-only").args([&first, "HEAD", "--"]).run().ok()
        };
        let committed = self.first_commit().and_then(compare).unwrap_or_default();
        self.uncommitted.len()
            + split_at_nul(&committed).filter(|name| !self.uncommitted.contains(*name)).count()
    }

    fn has_commits_of(&self, other: &Self) -> Result<bool> {
        let Some(theirs) = &other.head else { return Ok(true) };
        let lacked = self.repository.query("rev-list -1").args([theirs, "--not"]).args(&self.head).run()?;
        Ok(lacked.is_empty())
    }
}

/// A hash of what git would record of `path`, which can also be absent, a link or a submodule.
pub(crate) fn fingerprint(path: &Path) -> String {
    let mut hash = Sha256::new();
    let mut read = || {
        let found = path.symlink_metadata()?;
        hash.update((found.permissions().mode() & 0o170_100).to_le_bytes());
        if found.is_symlink() {
            hash.update(path_to_bytes(&path.read_link()?));
        } else if found.is_file() && found.len() > FILE_BYTES_MAX {
            hash.update(found.len().to_le_bytes());
        } else if found.is_file() {
            let mut content = Vec::new();
            File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
            hash.update(content);
        } else if let Ok(Some(inner)) = Repository::open_work_tree(path) {
            hash.update(inner.resolve("HEAD").ok().flatten().unwrap_or_default());
        }
        io::Result::Ok(())
    };
    read().ok();
    short_hex(hash)
}

fn short_hex(hash: Sha256) -> String {
    hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
