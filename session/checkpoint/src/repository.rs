//! Finds and queries a user's git repository.

use std::path::{Path, PathBuf};

use crate::config::{self, Config};
use crate::error::{Error, Result, WithPath};
use crate::git::{Git, bytes_to_path, lossy_string, path_to_bytes};
use crate::store::Format;

#[derive(Clone)]
pub(crate) struct Repository {
    /// The top directory of the work tree: the one that contains `.git`, even if git's `core.worktree` setting names another. For
    /// a bare repository, this is the repository's directory.
    pub(crate) top: PathBuf,
    pub(crate) git_dir: PathBuf,
    /// The git directory that all worktrees share. It differs from `git_dir` in a worktree made by `git worktree add`.
    pub(crate) common_dir: PathBuf,
    pub(crate) config: Config,
    /// The hash function of the object ids.
    pub(crate) format: Format,
}

/// Reads a file, but only if it is a regular file. A symlink could lead to a secret, and reading a pipe could block forever.
pub(crate) fn read_regular_file(file: &Path) -> Option<Vec<u8>> {
    file.symlink_metadata().ok().filter(|metadata| metadata.is_file()).and_then(|_| std::fs::read(file).ok())
}

impl Repository {
    /// The repository whose work tree is `top`, if there is one.
    pub(crate) fn open_work_tree(top: &Path) -> Result<Option<Self>> {
        let dot_git = top.join(".git");
        // `.git` is either the git directory, or a file that gives the path of that directory.
        let content = read_regular_file(&dot_git).unwrap_or_default();
        let target =
            content.strip_prefix(b"gitdir: ").map(|target| top.join(bytes_to_path(target.trim_ascii_end())));
        Self::open(top, &target.unwrap_or(dot_git))
    }

    pub(crate) fn open_bare(dir: &Path) -> Result<Option<Self>> {
        Self::open(dir, dir)
    }

    /// Returns `dir` itself if it is a bare repository, and otherwise the innermost repository whose work tree contains `dir`.
    /// `dir` must be a canonical path.
    pub(crate) fn find_enclosing(dir: &Path) -> Result<Option<Self>> {
        let with_work_tree = dir.ancestors().find_map(|top| Self::open_work_tree(top).transpose());
        Self::open_bare(dir).transpose().or(with_work_tree).transpose()
    }

    fn open(top: &Path, git_dir: &Path) -> Result<Option<Self>> {
        // A worktree made by `git worktree add` has a file `commondir` with the path of the shared git directory. If the file is
        // missing, the path is empty, and `git_dir` itself is used.
        let common = read_regular_file(&git_dir.join("commondir")).unwrap_or_default();
        let common = git_dir.join(bytes_to_path(common.trim_ascii_end()));
        if !(git_dir.join("HEAD").is_file()
            && common.join("objects").is_dir()
            && common.join("refs").is_dir())
        {
            return Ok(None);
        }
        let mut repository = Self {
            top: top.into(),
            git_dir: git_dir.canonicalize().with_path(git_dir)?,
            common_dir: common.canonicalize().with_path(&common)?,
            config: Config::new(),
            format: Format::Sha1,
        };
        if repository.query("rev-parse --show-object-format").run_to_string()? == "sha256" {
            repository.format = Format::Sha256;
        }
        repository.config = config::read(repository.query("config"))?;
        Ok(Some(repository))
    }

    /// Builds a git command for this repository. `arguments` are separated by spaces.
    pub(crate) fn git(&self, arguments: &str) -> Git {
        self.git_in(&self.top, arguments)
    }

    /// Builds a git command with `tree` as the work tree.
    pub(crate) fn git_in(&self, tree: &Path, arguments: &str) -> Git {
        Git::new(tree, arguments).env("GIT_DIR", &self.git_dir).env("GIT_WORK_TREE", tree)
    }

    /// Builds a read-only git command, with a short timeout.
    pub(crate) fn query(&self, arguments: &str) -> Git {
        self.git(arguments).with_short_timeout()
    }

    /// For a query that looks at files. A checkpoint runs none of the repository's filters.
    pub(crate) fn query_without_filters(&self, arguments: &str) -> Git {
        self.git_without_filters(arguments).with_short_timeout()
    }

    pub(crate) fn git_without_filters(&self, arguments: &str) -> Git {
        let filters = self.config.iter().filter(|(key, _)| key.starts_with("filter."));
        filters.fold(self.git(arguments), |git, (key, _)| git.with_config(key, ""))
    }

    /// The object id of `name`, such as `HEAD` or a branch, or `None` if there is no such object.
    pub(crate) fn resolve(&self, name: &str) -> Result<Option<String>> {
        self.query("rev-parse -q --verify").args([name]).run_to_optional_string()
    }

    /// Returns `refs/heads/BRANCH`. Fails if `branch` is not a valid branch name.
    pub(crate) fn branch_ref(&self, branch: &str) -> Result<String> {
        let full_name = format!("refs/heads/{branch}");
        let normalized =
            self.query("check-ref-format --normalize").args([&full_name]).run_to_optional_string()?;
        normalized
            .filter(|normalized| *normalized == full_name && !branch.starts_with('-') && branch != "HEAD")
            .ok_or_else(|| Error::CannotSetBranch {
                branch: branch.into(),
                why: "git does not allow this name",
            })
    }

    pub(crate) fn objects_dir(&self) -> PathBuf {
        self.common_dir.join("objects")
    }

    pub(crate) fn lfs_objects_dir(&self) -> PathBuf {
        self.common_dir.join(config::get(&self.config, "lfs.storage").unwrap_or("lfs")).join("objects")
    }

    pub(crate) fn is_partial_clone(&self) -> bool {
        let is_promisor_remote = |key: &str, value: &str| key.ends_with(".promisor") && value == "true";
        self.config
            .iter()
            .any(|(key, value)| key == "extensions.partialclone" || is_promisor_remote(key, value))
    }

    /// The sorted ids of the commits at which a shallow clone's history is cut off. Empty if the clone is not shallow.
    pub(crate) fn shallow_commits(&self) -> Vec<String> {
        let file = lossy_string(&read_regular_file(&self.common_dir.join("shallow")).unwrap_or_default());
        let mut commits: Vec<_> = file.lines().map(str::to_owned).collect();
        commits.sort();
        commits
    }

    /// The path of `dir` relative to `top`, with a trailing slash. It is empty if `dir` is `top` or lies outside it.
    pub(crate) fn relative_prefix(&self, dir: &Path) -> Vec<u8> {
        dir.strip_prefix(&self.top)
            .map(|relative| path_to_bytes(&relative.join("")).to_vec())
            .unwrap_or_default()
    }
}
