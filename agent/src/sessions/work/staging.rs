//! Hooks and evidence need the work staged. The model then gets its own index back, so that `git diff` shows its edits.

use std::io;

use super::Steward;
use super::git::{Git, join, output_of};
use crate::isolation::say;
use crate::sessions::core::verdict::Finding;

/// The ids of two trees, as the model has left them.
#[derive(Debug)]
pub(super) struct OwnIndex {
    head: String,
    staged: String,
}

fn tree_of_head(git: Git<'_>) -> Option<String> {
    git.run("rev-parse HEAD^{tree}", &[]).ok()
}

impl Steward<'_> {
    pub(super) fn try_hooks(&mut self) -> Option<Finding> {
        if self.hooks.exist(self.branch()?.git) {
            self.note_index();
        }
        self.branch()?.try_hooks(&|| self.commit_message())
    }

    /// Call it before the work is staged.
    pub(super) fn note_index(&mut self) {
        let git = Git(&self.start.tree);
        let read = || Some(OwnIndex { head: tree_of_head(git)?, staged: git.run("write-tree", &[]).ok()? });
        self.own_index = self.own_index.take().or_else(read);
    }

    /// Does nothing if the work has stayed committed.
    pub(super) fn restore_index(&mut self) {
        if let Some(own) = self.own_index.take()
            && tree_of_head(Git(&self.start.tree)) == Some(own.head)
            && let Err(error) = self.set_index(&own.staged)
        {
            self.tell(format!("your edits are staged, so only `git diff HEAD` shows them ({error})"));
        }
    }

    /// Makes the index agree with a commit that has become HEAD again.
    pub(super) fn stage_commit(&self, commit: &str) {
        if let Err(error) = self.set_index(commit) {
            say(&format!("the work cannot be staged: {error}"));
        }
    }

    fn set_index(&self, tree: &str) -> io::Result<()> {
        let git = Git(&self.start.tree);
        let mut paths = git.paths("diff-index --cached -z --name-only --no-renames", &[tree, "--"])?;
        // Only the index has the branch's version of a masked setting.
        paths.retain(|path| self.guard.as_ref().is_none_or(|guard| !guard.covers(path)));
        if paths.is_empty() {
            return Ok(());
        }
        let mut reset = git.command("reset -q --pathspec-from-file=- --pathspec-file-nul");
        output_of(reset.arg(tree).env("GIT_LITERAL_PATHSPECS", "1"), &join(&paths)).map(drop)
    }
}
