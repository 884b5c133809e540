//! Packs the new commits of a branch in a person's repository, so that a session can be updated from it.

use std::path::Path;

use crate::error::Result;
use crate::git::{is_object_id, join_terminated};
use crate::repository::Repository;
use crate::vault::find_user_repository;

/// A branch of the repository on this machine.
pub struct LocalBranch {
    repository: Repository,
    pub name: String,
    pub commit: String,
}

impl std::fmt::Debug for LocalBranch {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} at {}", self.name, self.commit)
    }
}

impl LocalBranch {
    /// Finds the branch `name`, or else the one that is checked out. Returns `None` if there is no such branch.
    pub fn find(dir: &Path, name: Option<&str>) -> Result<Option<Self>> {
        let repository = find_user_repository(dir)?;
        let checked_out = || repository.query("symbolic-ref -q --short HEAD").run_to_optional_string();
        let Some(name) = name.map_or_else(checked_out, |name| Ok(Some(name.into())))? else {
            return Ok(None);
        };
        let mut commit = if name == "HEAD" { repository.resolve("HEAD^{commit}")? } else { None };
        for prefix in ["refs/heads", "refs/remotes"] {
            commit = commit.or(repository.resolve(&format!("{prefix}/{name}^{{commit}}"))?);
        }
        Ok(commit.map(|commit| Self { repository, name, commit }))
    }

    /// Whether the repository has this commit.
    #[must_use]
    pub fn knows(&self, commit: &str) -> bool {
        is_object_id(commit)
            && self.repository.resolve(&format!("{commit}^{{commit}}")).is_ok_and(|id| id.is_some())
    }

    /// How many commits of the branch's upstream it lacks. `None` without an upstream.
    #[must_use]
    pub fn commits_behind(&self) -> Option<u32> {
        let range = format!("{}..{}@{{upstream}}", self.commit, self.name);
        self.repository.query("rev-list --count").args([range]).run_to_string().ok()?.parse().ok()
    }

    /// Appends to `file` a git pack with everything of the branch that the `known` commits lack.
    pub fn pack(&self, known: &[String], file: &Path) -> Result<()> {
        let excluded = known.iter().filter(|commit| self.knows(commit)).map(|commit| format!("^{commit}"));
        let input = join_terminated([self.commit.clone()].into_iter().chain(excluded), b'\n');
        let git = self.repository.git("pack-objects -q --revs --stdout --delta-base-offset");
        git.append_stdout_to(file)?.run_with_input(&input).map(drop)
    }
}
