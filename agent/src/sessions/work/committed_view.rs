//! Shows checks a session's uncommitted work as the commit that `pull` would make of it (rule G8), without touching its index or HEAD.
//!
//! The commit gets a git directory of its own, like that of a linked worktree. `GIT_DIR` would also redirect the repositories that tests
//! create elsewhere, so a wrapper on `PATH` sets it only for calls that are about this tree.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use stratavore_adapter::shell::quote;
use stratavore_checkpoint::LiveTree;
use stratavore_test_report::{ChangedLines, DIFF_OPTIONS};
use tempfile::TempDir;

use super::git::{Git, output_of, text_of};
use super::snapshot;

const WRAPPER: &str = r#"
is_about_the_tree() {
  while [ $# -gt 0 ]; do
    case $1 in
      -C) cd -P -- "${2:-.}" 2>/dev/null || return; shift ;;
      -c | --config-env | --namespace) shift ;;
      --git-dir* | --work-tree* | --bare | init | clone) return 1 ;;
      -*) ;;
      *) break ;;
    esac
    [ $# -eq 0 ] || shift
  done
  [ -z "$GIT_DIR$GIT_WORK_TREE" ] && [ "$("$git" rev-parse --absolute-git-dir 2>/dev/null)" = "$own" ]
}
if (CDPATH=; is_about_the_tree "$@"); then
  export GIT_DIR="$view" GIT_WORK_TREE="$top"
fi
exec "$git" "$@"
"#;

/// Gives `dir` a copy of the tree's index, and returns its path.
fn copy_index(git_dir: &Path, dir: &Path) -> io::Result<PathBuf> {
    let index = dir.join("index");
    snapshot::copy_with_time(&git_dir.join("index"), &index)?;
    Ok(index)
}

/// `home` is the session's private home.
fn scratch_dir(home: &Path) -> io::Result<TempDir> {
    let parent = home.join("run");
    fs::create_dir_all(&parent)?;
    tempfile::tempdir_in(parent)
}

/// It lasts until it is dropped.
#[derive(Debug)]
pub(super) struct CommittedView {
    _dir: TempDir,
    /// The value of `PATH` that selects it.
    pub(super) search_path: String,
}

impl CommittedView {
    /// `None` if the tree has no repository, or nothing to commit.
    pub(super) fn of(git: Git<'_>, home: &Path) -> io::Result<Option<Self>> {
        let search_path = std::env::var("PATH").unwrap_or_default();
        let is_program = |file: &PathBuf| file.is_absolute() && file.is_file();
        let program = std::env::split_paths(&search_path).map(|dir| dir.join("git")).find(is_program);
        let Some(program) = program.filter(|_| git.0.join(".git").exists()) else { return Ok(None) };
        if git.run("--no-optional-locks status --porcelain --untracked-files=normal", &[])?.is_empty() {
            return Ok(None);
        }
        let files = delivered_tree(git)?;
        let dir = scratch_dir(home)?;
        let git_dir = PathBuf::from(git.run("rev-parse --absolute-git-dir", &[])?);
        let index = copy_index(&git_dir, dir.path())?;
        let run = |words: &str| text_of(git.command(words).env("GIT_INDEX_FILE", &index), b"");
        run(&format!("-c core.splitIndex=false read-tree --reset {files}"))?;
        // This fails for the setup's edits, which stay uncommitted.
        run("-c core.splitIndex=false update-index -q --refresh").ok();
        let parents =
            Vec::from_iter(["HEAD", "MERGE_HEAD"].into_iter().filter_map(|name| git.commit_of(name)));
        let message =
            git.run("log -1 --no-show-signature --format=%B", &[]).unwrap_or_else(|_| "Add the files".into());
        let mut arguments = vec!["-m", &message, &files];
        arguments.extend(parents.iter().flat_map(|parent| ["-p", parent]));
        let commit = git.run_as_author("commit-tree", &arguments)?;
        let common = git.0.join(git.run("rev-parse --git-common-dir", &[])?);
        fs::write(dir.path().join("HEAD"), commit + "\n")?;
        fs::write(dir.path().join("commondir"), format!("{}\n", common.display()))?;

        let places = [("git", program.as_path()), ("own", &git_dir), ("view", dir.path()), ("top", git.0)];
        let variables = places.map(|(name, path)| format!("{name}={}", quote(&path.to_string_lossy())));
        let bin = dir.path().join("bin");
        fs::create_dir(&bin)?;
        fs::write(bin.join("git"), format!("#!/bin/sh\n{}{WRAPPER}", variables.join("\n")))?;
        fs::set_permissions(bin.join("git"), Permissions::from_mode(0o755))?;
        Ok(Some(Self { search_path: format!("{}:{search_path}", bin.display()), _dir: dir }))
    }
}

/// The id of a git tree with the files that would be delivered.
pub(super) fn delivered_tree(git: Git<'_>) -> io::Result<String> {
    let tree = LiveTree::read_tree(git.0).map_err(io::Error::other)?;
    tree.ok_or_else(|| io::Error::other("the files are not a git repository"))
}

/// The id of a git tree with all files that are not ignored, including the setup's. `home` gets a temporary directory.
pub(super) fn tree_on_disk(git: Git<'_>, home: &Path) -> io::Result<String> {
    let dir = scratch_dir(home)?;
    let index = copy_index(Path::new(&git.run("rev-parse --absolute-git-dir", &[])?), dir.path())?;
    let mut add = git.command("-c core.splitIndex=false -c core.safecrlf=false add -A --ignore-errors");
    let added = add.env("GIT_INDEX_FILE", &index).output()?;
    // With 1, git has skipped a path, such as a nested repository without a commit.
    if !matches!(added.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(format!("{:.300}", String::from_utf8_lossy(&added.stderr).trim())));
    }
    text_of(git.command("-c core.splitIndex=false write-tree").env("GIT_INDEX_FILE", &index), b"")
}

/// The lines that differ from the commit `base`, including those of untracked files.
pub(super) fn changed_lines(git: Git<'_>, base: &str) -> io::Result<ChangedLines> {
    let files = delivered_tree(git)?;
    let patch = output_of(
        git.command("diff-tree -r").args(DIFF_OPTIONS.split_whitespace()).args([base, &files]),
        b"",
    )?;
    ChangedLines::read(&patch[..])
}
