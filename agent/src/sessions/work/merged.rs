//! Moves a session's work on top of its target branch once its pull request has been merged (rule G9).
//!
//! After a squash or a rebase, git does not know that the target has the session's commits. It would apply them again, and see no change
//! in a later revert of them. So only what differs from the merged commit is kept, as uncommitted work on the target's tip.

use std::io;

use stratavore_checkpoint::commit::SEEN_REF;
use stratavore_journal::publishing::MergedPull;

use super::Steward;
use super::branch::Branch;
use super::rewrite::{ACKNOWLEDGED, COMMITTED};
use super::update::{TEMPORARY, UPDATING};

/// These name commits of the merged pull request's branch.
const PUBLISHED_REFS: [&str; 3] = [SEEN_REF, COMMITTED, ACKNOWLEDGED];

impl Branch<'_> {
    /// A commit with all of the session's history that `tip` has received.
    fn arrived(&self, merged: &MergedPull, tip: &str) -> io::Result<String> {
        let git = self.git;
        // There are several if the session has merged the target, and the target has then merged the session.
        let shared = git.run("merge-base --all HEAD", &[tip])?;
        let is_in = |name: &str| merged.commits.iter().find(|commit| git.is_ancestor(commit, name));
        // The model may have rewritten the commits since. A session that has lost them has not reverted them.
        let merged_commit = ["HEAD"].into_iter().chain(PUBLISHED_REFS).find_map(is_in);
        let mut parts = merged_commit.map(String::as_str).into_iter().chain(shared.lines());
        let mut arrived = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            // The session has merged newer commits of the target.
            if !git.is_ancestor(part, &arrived)
                && let Ok(tree) = git.run("merge-tree --write-tree", &[&arrived, part])
            {
                arrived = git.run_as_author("commit-tree -m arrived -p", &[&arrived, "-p", part, &tree])?;
            }
        }
        Ok(arrived)
    }

    /// Conflicts are left in the tree. Returns the messages of the commits that are undone.
    fn move_onto(&self, merged: &MergedPull, tip: &str) -> io::Result<Option<String>> {
        let git = self.git;
        self.stage()?;
        if self.is_merging() {
            git.run_as_author("commit -q --no-edit", &[])?;
        }
        let arrived = self.arrived(merged, tip)?;
        let messages = self.messages_after(&arrived)?;
        let head = git.run("rev-parse HEAD", &[])?;
        if self.has_staged() {
            git.run_as_author("commit -q -m", &["Uncommitted work"])?;
        }
        if let Err(error) = self.bring_in(tip, Some(&arrived), true) {
            git.run("reset -q --soft", &[&head])?;
            return Err(error);
        }
        // A checkpoint can withhold only a file that is not staged. A guard keeps the branch's own settings in the index.
        if self.guard.is_none() && git.run("ls-files -u", &[])?.is_empty() {
            git.run("reset -q", &[])?;
        }
        Ok(messages)
    }
}

impl Steward<'_> {
    /// It can be repeated wherever it is interrupted. Returns what the model should know.
    pub(super) fn follow_merged_pull(&mut self, is_beside_program: bool) -> io::Result<Option<String>> {
        let work = self.work;
        let (Some(merged), Some(target)) = (&work.merged, &work.target) else { return Ok(None) };
        let branch = Branch { is_beside_program, ..self.any_branch() };
        let git = branch.git;
        if git.commit_of(&merged.ref_name()).is_some() {
            return Ok(None);
        }
        let mut messages = None;
        if !git.is_ancestor(&target.tip, "HEAD") {
            messages = branch.move_onto(merged, &target.tip)?;
            git.run("update-ref -d", &[TEMPORARY])?;
        }
        if work.publishing.is_none() && !branch.is_merging() {
            // Its conflicts are resolved like those of an update.
            git.run("update-ref", &[UPDATING, &target.tip])?;
        }
        for name in PUBLISHED_REFS {
            git.run("update-ref -d", &[name])?;
        }
        git.run("update-ref", &[&merged.ref_name(), &target.tip])?;
        for mark in super::stack::marks(git)? {
            git.run("update-ref -d", &[&mark])?;
        }
        if self.report.statement.commit_message.is_none() && messages.is_some() {
            self.report.statement.commit_message = messages;
            self.save_report();
        }
        Ok(Some(format!(
            "your pull request was merged, so your branch now begins at the tip of origin/{}, with only your later changes on top; \
             those need a title and a description of their own",
            target.branch
        )))
    }
}
