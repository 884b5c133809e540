//! Finds out whether a repository's HEAD has a secret's value. After one full search, only what has changed since is searched.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::git::{bytes_to_path, is_object_id, join_terminated, lossy_string, split_at_nul};
use crate::repository::Repository;
use crate::secrets::Secrets;
use crate::survey::digest;

/// The paths become arguments of git.
const PATHS_PER_CALL: usize = 250;
const VALUES_MAX: usize = 10_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Finding {
    AbsentFrom(String),
    InFile(Vec<u8>),
}

/// What searches in a project have found, by the digests of the values. A wrong entry can hide a public value, but reveals no secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Searches(BTreeMap<u64, Finding>);

impl Searches {
    /// The part about these values.
    #[must_use]
    pub fn about(&self, values: &[String]) -> Self {
        Self(
            values
                .iter()
                .map(|value| digest(value.trim()))
                .filter_map(|key| Some((key, self.0.get(&key)?.clone())))
                .collect(),
        )
    }

    pub fn extend(&mut self, newer: Self) {
        if self.0.len() > VALUES_MAX {
            self.0.clear();
        }
        self.0.extend(newer.0);
    }

    /// For each value, whether the name or the content of a file in `commit` has it.
    pub(crate) fn are_in_commit(
        &mut self,
        repository: &Repository,
        commit: &str,
        values: &[String],
    ) -> Vec<bool> {
        let Some(head) = repository.resolve(commit).ok().flatten() else { return vec![false; values.len()] };
        let candidates = LazyCell::new(|| candidates(repository, &head, values).ok());
        let mut search = |value: &str| {
            let among = |paths: &[u8]| find(repository, &head, value, paths).ok();
            let quick = match self.0.get(&digest(value)) {
                Some(Finding::InFile(path)) => among(path).filter(Option::is_some),
                Some(Finding::AbsentFrom(commit)) if *commit == head => Some(None),
                Some(Finding::AbsentFrom(commit)) if is_object_id(commit) => {
                    let changed = repository
                        .query("diff-tree -r -z --name-only --no-renames")
                        .args([commit, &head, "--"]);
                    changed.run().ok().and_then(|paths| among(&paths))
                }
                _ => None,
            };
            let file = quick.or_else(|| among(candidates.as_ref()?))?;
            self.0.insert(
                digest(value),
                file.clone().map_or_else(|| Finding::AbsentFrom(head.clone()), Finding::InFile),
            );
            file
        };
        // Git would take each line for a pattern of its own.
        values.iter().map(|value| !value.contains('\n') && search(value).is_some()).collect()
    }
}

/// The paths in `commit` that can have one of the values. The work tree is read many times faster than git unpacks its objects.
fn candidates(repository: &Repository, commit: &str, values: &[String]) -> Result<Vec<u8>> {
    let secrets = Secrets::of(values);
    let may_have_one = |name: &&[u8]| {
        let file = repository.top.join(bytes_to_path(name));
        secrets.occur_in(name)
            || !file.symlink_metadata().is_ok_and(|found| found.is_file())
            || secrets.are_in(&file).unwrap_or(true)
    };
    let names = repository.query("ls-tree -r -z --name-only").args([commit]).run()?;
    let select = |names: &[&[u8]]| Ok(join_terminated(names.iter().copied().filter(may_have_one), 0));
    let found =
        crate::parallel::map_chunks(&Vec::from_iter(split_at_nul(&names)), PATHS_PER_CALL, &|_| (), select)?;
    let edited = repository
        .query_without_filters("diff-index -z --name-only --no-renames --ignore-submodules")
        .args([commit, "--"])
        .run()?;
    Ok([found, edited].concat())
}

/// Returns a file with the value. `paths` are separated by NUL.
fn find(repository: &Repository, commit: &str, value: &str, paths: &[u8]) -> Result<Option<Vec<u8>>> {
    for paths in Vec::from_iter(split_at_nul(paths).map(bytes_to_path)).chunks(PATHS_PER_CALL) {
        let git = |arguments| {
            repository.query(arguments).env("GIT_LITERAL_PATHSPECS", "1").args([commit, "--"]).args(paths)
        };
        let names = git("ls-tree -r -z --name-only").run()?;
        if let Some(name) = split_at_nul(&names).find(|name| lossy_string(name).contains(value)) {
            return Ok(Some(name.into()));
        }
        let files = git("grep -l -z -F --no-color --no-textconv -f -")
            .accept_exit_code(1)
            .run_with_input(value.as_bytes())?;
        if let Some(file) = split_at_nul(&files).next() {
            return Ok(file.get(commit.len() + 1..).map(Vec::from));
        }
    }
    Ok(None)
}
