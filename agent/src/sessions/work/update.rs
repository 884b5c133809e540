//! Merges new commits of the target branch into a session that has no pull request.
//!
//! Git merges only commits, so uncommitted work gets a temporary one. If the session has no commits of its own, that commit is undone
//! afterwards. The work then lies on top of the target branch, as if the task had begun there.

use std::io;
use std::path::PathBuf;

use stratavore_journal::change::Target;

use super::Steward;
use super::branch::{Branch, INCOMING, merge_subject};
use crate::sessions::core::verdict::harmless_subject;
use crate::sessions::journal::redact;

/// The commit that is being merged, until the conflicts are resolved. That can be in a later run.
pub(super) const UPDATING: &str = "refs/stratavore/updating";
/// The commit of the uncommitted work, if it is to be undone.
pub(super) const TEMPORARY: &str = "refs/stratavore/temporary";

impl Branch<'_> {
    fn is_updating(&self) -> bool {
        self.git.0.join(".git").is_dir() && self.git.commit_of(UPDATING).is_some()
    }

    /// Returns whether anything was merged. Conflicts are left in the tree.
    fn begin_update(&self, target: &Target, message: &str) -> io::Result<bool> {
        let git = self.git;
        let tip = &target.tip;
        if git.is_ancestor(tip, "HEAD") {
            return Ok(false);
        }
        if self.is_merging() {
            return Err(io::Error::other("the agent has left a merge unfinished"));
        }
        if git.run("merge-base HEAD", &[tip]).is_err() {
            return Err(io::Error::other(format!(
                "{} shares no commit with the session's branch",
                target.branch
            )));
        }
        let has_own_commits = !git.is_ancestor("HEAD", tip);
        self.stage()?;
        git.run("update-ref", &[UPDATING, tip])?;
        if self.has_staged() {
            git.run_as_author("commit -q --cleanup=whitespace -m", &[message])?;
            if !has_own_commits {
                git.run("update-ref", &[TEMPORARY, "HEAD"])?;
            }
        }
        let merged = self.bring_in(tip, None, true);
        self.conclude_update(&target.branch)?;
        merged.map(|_| true)
    }

    /// Does nothing while conflicts are left. It can be repeated wherever it is interrupted.
    fn conclude_update(&self, branch: &str) -> io::Result<()> {
        let git = self.git;
        if !self.is_updating() || !self.conflicts()?.is_empty() {
            return Ok(());
        }
        let is_temporary =
            git.commit_of(TEMPORARY).is_some_and(|commit| git.commit_of("HEAD") == Some(commit));
        if self.is_merging() {
            self.stage()?;
            if is_temporary {
                git.run("update-ref HEAD", &[UPDATING])?;
            }
            if git.is_ancestor("MERGE_HEAD", "HEAD") {
                git.run("merge --quit", &[])?;
            } else {
                git.run_as_author("commit -q -m", &[&merge_subject(branch)])?;
            }
        } else if is_temporary {
            // The merge has failed, or the model has aborted it.
            git.run("reset -q --soft HEAD^", &[])?;
        } else if !git.run("ls-files -u", &[])?.is_empty() {
            // The work was moved on top of a merged pull request, and the model has only removed the markers.
            self.stage()?;
        }
        [TEMPORARY, INCOMING, UPDATING]
            .iter()
            .try_for_each(|name| git.run("update-ref -d", &[name]).map(drop))
    }
}

impl Steward<'_> {
    pub(super) fn is_updating(&self) -> bool {
        self.work.publishing.is_none()
            && self.work.target.is_some()
            && self.work.owns_tree
            && self.any_branch().is_updating()
    }

    pub(super) fn update_conflicts(&self) -> Vec<PathBuf> {
        let is_merging = self.is_updating() || self.has_waiting_push();
        is_merging.then(|| self.any_branch().conflicts().ok()).flatten().unwrap_or_default()
    }

    /// For the commit of uncommitted work that a merge needs.
    pub(super) fn work_message(&self) -> String {
        let statement = &self.report.statement;
        let stated =
            statement.commit_message.as_ref().or(statement.title.as_ref()).or(self.work.title.as_ref());
        stated.map_or_else(
            || harmless_subject(&format!("Work of session {}", self.start.name)),
            |text| redact(&self.secrets, text.replace('\0', "")),
        )
    }

    /// Concludes a merge whose conflicts are resolved, and begins the one that this run is for. Returns what the model should know.
    pub(super) fn advance_update(&mut self) -> io::Result<Option<String>> {
        let work = self.work;
        let is_due = work.publishing.is_none() && (work.is_update() || self.is_updating());
        let Some(target) = work.target.as_ref().filter(|_| is_due) else { return Ok(None) };
        let message = self.work_message();
        let branch = self.any_branch();
        branch.conclude_update(&target.branch)?;
        let has_merged =
            work.is_update() && !branch.is_updating() && branch.begin_update(target, &message)?;
        // The message describes uncommitted work.
        if !branch.has_uncommitted()? && self.report.statement.commit_message.take().is_some() {
            self.save_report();
        }
        Ok(has_merged.then(|| format!("new commits of {} were merged into your branch", target.branch)))
    }
}
