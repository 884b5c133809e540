//! Brings the work of a linked worktree to the top of the session's own tree. A worktree lacks what was uncommitted or unpushed at
//! the top, such as the work of predecessors, and all that the setup has made. So it can be neither checked nor handed on as it is.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::Steward;
use super::git::{Git, bytes_of, names, output_of, split, text_of};
use super::guard::{self, Guard};
use crate::sessions::core::verdict::Finding;

/// Where the worktree's folder goes, so that its ignored files are not lost.
const SET_ASIDE: &str = ".git/stratavore-worktrees";
const SCRATCH_INDEX: &str = ".git/stratavore-worktree-index";

impl Steward<'_> {
    /// Returns what the model has to bring together itself. Checks that pass on a part of the work would say nothing about the task.
    pub(super) fn gather_work(&mut self) -> io::Result<Option<Finding>> {
        let top = Git(&self.start.tree);
        let is_checked = self.work.has_check_commands() || self.work.publishing.is_some();
        let location = stratavore_checkpoint::locate_work(top.0, self.work.terms.baseline.as_ref());
        let Ok(Some(location)) = location else { return Ok(None) };
        let finding = |failure: String| {
            let advice = format!(
                "Only the files in {} are checked and handed on. Bring there what belongs to the task, and remove the worktrees that you \
                 have made.",
                top.0.display()
            );
            Ok(Some(Finding::new("git worktree", failure, Some(advice))))
        };
        let others = &location.elsewhere[..location.other_worktrees];
        if is_checked && !others.is_empty() {
            return finding(format!("leaves out {}", others.join(", ")));
        }
        let is_due = self.work.owns_tree && (is_checked || location.elsewhere.len() > others.len());
        let Some(name) =
            location.worktree.as_deref().filter(|_| is_due).map(stratavore_checkpoint::worktree_label)
        else {
            return Ok(None);
        };
        let dir = stratavore_checkpoint::work_directory(top.0, self.work.terms.baseline.as_ref())
            .map_err(io::Error::other)?;
        guard::unmask(top)?;
        let merged = merge_into_top(top, Git(&dir));
        self.guard.as_ref().map(Guard::mask).transpose()?;
        if let Err(error) = merged {
            return finding(format!("cannot bring {name} together with the rest of the tree: {error}"));
        }
        self.tell(format!(
            "the work in the worktree {name} is now in {}, and that worktree is gone",
            top.0.display()
        ));
        Ok(None)
    }
}

/// Merges its commits and its uncommitted files, and removes it. After a conflict nothing has changed.
fn merge_into_top(top: Git<'_>, worktree: Git<'_>) -> io::Result<()> {
    let index = top.0.join(SCRATCH_INDEX);
    // A link to the top's environment must not replace that.
    let environment = top.paths("ls-files -zoi --directory --exclude-standard", &[])?;
    let theirs = snapshot(worktree, &index, &environment)?;
    let own_path = worktree.0.strip_prefix(top.0).unwrap_or(worktree.0);
    let ours = snapshot(top, &index, &[own_path.into()])?;
    let their_head = worktree.run("rev-parse HEAD", &[])?;
    let files = merged_tree(top, &ours, &theirs)?;
    let is_changed_inside =
        worktree.run("status --porcelain=2", &[])?.lines().any(|line| line.contains(" 160000 "));
    if is_changed_inside || top.run("diff-tree -r", &[&ours, &files])?.contains("160000 ") {
        return Err(io::Error::other("it has changed a submodule"));
    }
    let head = if top.is_ancestor(&their_head, "HEAD") {
        None
    } else if top.is_ancestor("HEAD", &their_head) {
        Some(their_head)
    } else {
        let tree = merged_tree(top, "HEAD", &their_head)?;
        Some(top.run_as_author(
            "commit-tree -p HEAD -p",
            &[&their_head, "-m", "Merge the work of a worktree", &tree],
        )?)
    };
    output_of(
        top.command("read-tree --reset -u --no-recurse-submodules").arg(&files).env("GIT_INDEX_FILE", &index),
        b"",
    )?;
    fs::remove_file(&index)?;
    head.map(|head| top.run("reset -q", &[&head, "--"])).transpose()?;
    let forced = worktree.paths("ls-files -zci --exclude-standard", &[])?;
    top.with_paths("update-index -z --add --remove --stdin", &forced)?;
    let registration = worktree.run("rev-parse --absolute-git-dir", &[])?;
    fs::create_dir_all(top.0.join(SET_ASIDE))?;
    fs::rename(worktree.0, top.0.join(SET_ASIDE).join(uuid::Uuid::new_v4().to_string()))?;
    fs::remove_file(Path::new(&registration).join("locked")).ok();
    top.run("worktree prune", &[]).map(drop)
}

/// A commit of all files, without the new ones in `excluded`. `index` has them afterwards.
fn snapshot(git: Git<'_>, index: &Path, excluded: &[PathBuf]) -> io::Result<String> {
    let run = |words: &str, input: &[u8]| text_of(git.command(words).env("GIT_INDEX_FILE", index), input);
    fs::remove_file(index.with_extension("lock")).ok();
    run(&format!("read-tree {}", git.run("write-tree", &[])?), b"")?;
    run("add -u", b"")?;
    let mut new = git.paths("ls-files -zo --exclude-standard", &[])?;
    new.retain(|path| !excluded.contains(path));
    let input = new.iter().flat_map(|path| bytes_of(path.components().as_path()).iter().copied().chain([0]));
    run("update-index -z --add --stdin", &Vec::from_iter(input))?;
    git.run_as_author("commit-tree -m Snapshot -p HEAD", &[&run("write-tree", b"")?])
}

fn merged_tree(git: Git<'_>, ours: &str, theirs: &str) -> io::Result<String> {
    let output =
        git.command("merge-tree --write-tree --name-only --no-messages -z").args([ours, theirs]).output()?;
    match &split(&output.stdout)[..] {
        [tree] if output.status.success() => Ok(tree.display().to_string()),
        [] => Err(io::Error::other(format!("{:.200}", String::from_utf8_lossy(&output.stderr).trim()))),
        [_, conflicts @ ..] => Err(io::Error::other(format!("they conflict in {}", names(conflicts)))),
    }
}
