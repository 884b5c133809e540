//! Moves a checked-out branch forward together with its files, if nothing of the person's can be lost.

use std::fs;

use crate::config;
use crate::error::{CheckoutObstacle, Error, Result};
use crate::git::split_at_nul;
use crate::repository::{Repository, read_regular_file};

/// A git directory has one of these while an operation waits for the person.
const OPERATION_FILES: [&str; 6] =
    ["MERGE_HEAD", "CHERRY_PICK_HEAD", "REVERT_HEAD", "sequencer", "rebase-merge", "rebase-apply"];
/// These name the branch to which a detached HEAD will return.
const RETURN_FILES: [&str; 3] = ["rebase-merge/head-name", "rebase-apply/head-name", "BISECT_START"];

/// Returns `false`, and does nothing, if no worktree uses the branch.
pub(super) fn advance(local: &Repository, branch: &str, commit: &str) -> Result<bool> {
    let refuse = |obstacle| Err(Error::BranchCheckedOut { branch: branch.into(), obstacle });
    if is_held_by_operation(local, branch) {
        return refuse(CheckoutObstacle::Operation);
    }
    let name = format!("refs/heads/{branch}");
    let worktrees = local.query("worktree list --porcelain -z").run()?;
    let users = split_at_nul(&worktrees)
        .filter(|line| line.strip_prefix(b"branch ") == Some(name.as_bytes()))
        .count();
    if users == 0 {
        return Ok(false);
    }
    if users > 1 || local.query("symbolic-ref -q HEAD").run_to_optional_string()? != Some(name) {
        return refuse(CheckoutObstacle::OtherWorktree);
    }
    if let Some(obstacle) = find_obstacle(local, commit)? {
        return refuse(obstacle);
    }
    // Git looks for untracked and ignored files in the way before it writes anything.
    let merge = local
        .git("merge -q --ff-only --no-autostash --no-overwrite-ignore")
        .with_user_config()
        .with_config(&format!("branch.{branch}.mergeOptions"), "")
        .with_config("core.protectNTFS", "true")
        .env("GIT_REFLOG_ACTION", "stratavore pull");
    match merge.args([commit]).run() {
        Err(Error::Git { stderr_text, .. }) => refuse(CheckoutObstacle::Git(stderr_text)),
        other => other.map(|_| true),
    }
}

fn is_held_by_operation(local: &Repository, branch: &str) -> bool {
    let linked = fs::read_dir(local.common_dir.join("worktrees")).into_iter().flatten().flatten();
    linked
        .map(|entry| entry.path())
        .chain([local.common_dir.clone()])
        .flat_map(|dir| RETURN_FILES.map(|file| dir.join(file)))
        .filter_map(|file| read_regular_file(&file))
        .any(|name| name.strip_prefix(b"refs/heads/").unwrap_or(&name).trim_ascii_end() == branch.as_bytes())
}

fn find_obstacle(local: &Repository, commit: &str) -> Result<Option<CheckoutObstacle>> {
    let status = local.git("status --porcelain --untracked-files=no --ignore-submodules").with_user_config();
    Ok(if OPERATION_FILES.iter().any(|file| local.git_dir.join(file).exists()) {
        Some(CheckoutObstacle::Operation)
    } else if !local.git("rev-list -1 HEAD --not").args([commit, "--"]).run()?.is_empty() {
        Some(CheckoutObstacle::Diverged)
    } else if has_own_filter(local)? {
        Some(CheckoutObstacle::Filter)
    } else if changes_submodule(local, commit)? {
        Some(CheckoutObstacle::Submodule)
    } else {
        (!status.run()?.is_empty()).then_some(CheckoutObstacle::Uncommitted)
    })
}

/// A filter such as `./tools/smudge` would run the session's version of that script.
fn has_own_filter(local: &Repository) -> Result<bool> {
    Ok(config::read(local.query("config").with_user_config())?.iter().any(|(key, command)| {
        let is_command = key.starts_with("filter.") && !key.ends_with(".required");
        is_command && !command.is_empty() && !command.starts_with("git-lfs ")
    }))
}

fn changes_submodule(local: &Repository, commit: &str) -> Result<bool> {
    let changes =
        local.git("diff-tree -r --ignore-submodules=none HEAD").args([commit, "--"]).run_to_string()?;
    Ok(changes.lines().any(|line| line.split(' ').take(2).any(|mode| mode.ends_with("160000"))))
}
