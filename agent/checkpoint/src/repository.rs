//! Finds and queries a user's repository.

use std::path::{Path, PathBuf};

use crate::config::{self, Config};
use crate::error::{At, Error, Result};
use crate::git::{Git, bytes, path, text};
use crate::store::Format;

#[derive(Clone)]
pub(crate) struct Repository {
    /// The work tree, regardless of `core.worktree`. For a bare repository, its own directory.
    pub(crate) top: PathBuf,
    pub(crate) git_dir: PathBuf,
    /// Differs from `git_dir` in a linked worktree.
    pub(crate) common_dir: PathBuf,
    pub(crate) config: Config,
    pub(crate) format: Format,
}

/// Reads a regular file and nothing else: a symlink could lead to a secret, and reading a pipe could block forever.
pub(crate) fn read_regular_file(file: &Path) -> Option<Vec<u8>> {
    file.symlink_metadata().ok().filter(|found| found.is_file()).and_then(|_| std::fs::read(file).ok())
}

impl Repository {
    /// The repository whose work tree is `top`, if there is one.
    pub(crate) fn at(top: &Path) -> Result<Option<Self>> {
        let dot = top.join(".git");
        let pointer = read_regular_file(&dot).unwrap_or_default();
        let target = pointer.strip_prefix(b"gitdir: ").map(|target| top.join(path(target.trim_ascii_end())));
        Self::open(top, &target.unwrap_or(dot))
    }

    pub(crate) fn bare(dir: &Path) -> Result<Option<Self>> {
        Self::open(dir, dir)
    }

    /// The innermost repository that contains `dir`, which must be a canonical path.
    pub(crate) fn around(dir: &Path) -> Result<Option<Self>> {
        let found = dir.ancestors().find_map(|top| Self::at(top).transpose());
        Self::bare(dir).transpose().or(found).transpose()
    }

    fn open(top: &Path, git_dir: &Path) -> Result<Option<Self>> {
        let common = read_regular_file(&git_dir.join("commondir")).unwrap_or_default();
        let common = git_dir.join(path(common.trim_ascii_end()));
        if !(git_dir.join("HEAD").is_file()
            && common.join("objects").is_dir()
            && common.join("refs").is_dir())
        {
            return Ok(None);
        }
        let mut found = Self {
            top: top.into(),
            git_dir: git_dir.canonicalize().at(git_dir)?,
            common_dir: common.canonicalize().at(&common)?,
            config: Config::new(),
            format: Format::Sha1,
        };
        if found.query("rev-parse --show-object-format").line()? == "sha256" {
            found.format = Format::Sha256;
        }
        found.config = config::read(found.query("config"))?;
        Ok(Some(found))
    }

    pub(crate) fn git(&self, words: &str) -> Git {
        self.git_in(&self.top, words)
    }

    /// A git command with `tree` as the work tree.
    pub(crate) fn git_in(&self, tree: &Path, words: &str) -> Git {
        Git::new(tree, words).env("GIT_DIR", &self.git_dir).env("GIT_WORK_TREE", tree)
    }

    /// A read-only git command, with a short timeout.
    pub(crate) fn query(&self, words: &str) -> Git {
        self.git(words).with_short_timeout()
    }

    pub(crate) fn resolve(&self, name: &str) -> Result<Option<String>> {
        self.query("rev-parse -q --verify").args([name]).answer()
    }

    /// The full name of a branch, if git allows it.
    pub(crate) fn branch_ref(&self, branch: &str) -> Result<String> {
        let full = format!("refs/heads/{branch}");
        let normal = self.query("check-ref-format --normalize").args([&full]).answer()?;
        normal
            .filter(|normal| *normal == full && !branch.starts_with('-') && branch != "HEAD")
            .ok_or_else(|| Error::Branch { branch: branch.into(), why: "git does not allow this name" })
    }

    pub(crate) fn objects(&self) -> PathBuf {
        self.common_dir.join("objects")
    }

    pub(crate) fn lfs_objects(&self) -> PathBuf {
        self.common_dir.join(config::get(&self.config, "lfs.storage").unwrap_or("lfs")).join("objects")
    }

    pub(crate) fn is_partial(&self) -> bool {
        let promises = |key: &str, value: &str| key.ends_with(".promisor") && value == "true";
        self.config.iter().any(|(key, value)| key == "extensions.partialclone" || promises(key, value))
    }

    pub(crate) fn shallow(&self) -> Vec<String> {
        let file = text(&read_regular_file(&self.common_dir.join("shallow")).unwrap_or_default());
        let mut commits: Vec<_> = file.lines().map(str::to_owned).collect();
        commits.sort();
        commits
    }

    /// The path from the top to `dir`: empty, or with a trailing slash.
    pub(crate) fn prefix(&self, dir: &Path) -> Vec<u8> {
        dir.strip_prefix(&self.top).map(|relative| bytes(&relative.join("")).to_vec()).unwrap_or_default()
    }
}
