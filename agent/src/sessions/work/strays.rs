//! Finds [`Strays`] by listing the repository before and after a step.

use std::collections::BTreeSet;
use std::path::Path;

use stratavore_journal::Strays;

use super::git::Git;

/// Nobody misses these. Most names that begin with a dot are caches too.
const CACHES: [&str; 9] =
    ["__pycache__", "node_modules", "target", "venv", ".pyc", ".egg-info", ".log", ".o", ".class"];

/// The paths that git neither tracks nor ignores. A folder stands for all that is in it.
pub(super) fn untracked(tree: &Path) -> BTreeSet<String> {
    list(tree, "ls-files -zo --directory --no-empty-directory --exclude-standard")
}

pub(super) fn list(tree: &Path, command: &str) -> BTreeSet<String> {
    Git(tree).paths(command, &[]).unwrap_or_default().iter().map(|path| path.display().to_string()).collect()
}

/// What a tree has that would not be handed on.
#[derive(Debug)]
pub(super) struct Listing {
    ignored: BTreeSet<String>,
    head: Option<String>,
    /// Each with its commit.
    refs: BTreeSet<(String, String)>,
}

impl Listing {
    pub(super) fn of(tree: &Path) -> Self {
        let is_cache = |part: &str| part.starts_with('.') || CACHES.iter().any(|end| part.ends_with(end));
        let mut ignored = list(tree, "ls-files -zoi --directory --exclude-standard");
        ignored.retain(|path| !path.split('/').any(is_cache));
        let format = "--format=%(refname:short) %(objectname) %(worktreepath)";
        let refs = Git(tree)
            .run("for-each-ref --no-merged HEAD", &[format, "refs/heads", "refs/stash"])
            .unwrap_or_default();
        // The branch of a worktree is part of that worktree's work.
        let parse = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
            ["stash", commit] => Some(("the stash".into(), commit.into())),
            [name, commit] => Some((format!("the branch {name}"), commit.into())),
            _ => None,
        };
        Self { ignored, head: Git(tree).commit_of("HEAD"), refs: refs.lines().filter_map(parse).collect() }
    }

    /// Adds what has appeared since this listing, and removes what is gone.
    pub(super) fn update(&self, tree: &Path, strays: &mut Strays) {
        let now = Self::of(tree);
        strays.ignored = now
            .ignored
            .into_iter()
            .filter(|path| strays.ignored.contains(path) || !self.ignored.contains(path))
            .collect();
        // The branch that the session began on is no work, even if it has left that behind.
        let is_new = |commit: &String| {
            self.refs.iter().all(|(_, known)| known != commit)
                && self.head.as_ref().is_none_or(|head| !Git(tree).is_ancestor(commit, head))
                && !is_on_a_remote(tree, commit)
        };
        strays.refs = now
            .refs
            .into_iter()
            .filter(|(name, commit)| strays.refs.contains(name) || is_new(commit))
            .map(|(name, _)| name)
            .collect();
    }
}

/// A branch that was fetched for a review, or pushed, is not lost with the tree.
fn is_on_a_remote(tree: &Path, commit: &str) -> bool {
    std::fs::read_to_string(tree.join(".git/FETCH_HEAD")).is_ok_and(|fetched| fetched.contains(commit))
        || Git(tree).run("rev-list -1", &[commit, "--not", "--remotes"]).is_ok_and(|own| own.is_empty())
}

/// What to say if a setup seems to have left its dependencies where git does not ignore them.
pub(crate) fn warn_of_many(tree: &Path) -> Option<String> {
    const FILES_MIN: usize = 1000;
    let files = Git(tree)
        .paths("ls-files -zo --exclude-standard", &[])
        .ok()
        .filter(|files| files.len() >= FILES_MIN)?;
    Some(format!(
        "after the setup, git neither tracks nor ignores {} files, such as {:.200}; every checkpoint stores them until .gitignore has them",
        files.len(),
        files[files.len() / 2].to_string_lossy()
    ))
}
