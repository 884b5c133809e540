//! Asks the crate `checkpoint` what a live tree would deliver, and what stands in the way of that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use stratavore_checkpoint::{LiveTree, PlainTree, Reason, Refusal, Route};

use super::branch::Branch;
use super::git::{Git, join, path_of, text_of};
use super::{Steward, committed_view, setup_edits};
use crate::isolation::say;
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

const REFUSALS_MAX: usize = 20;

impl Branch<'_> {
    pub(super) fn read_files(&self) -> io::Result<LiveTree> {
        let live = LiveTree::read(self.git.0, &self.known_commits()).map_err(io::Error::other)?;
        live.ok_or_else(|| io::Error::other("the session's files are not a git repository"))
    }

    /// Like [`Self::read_files`], but first takes the setup's edits and nested repositories out of the commits that only this session has.
    /// `git commit -a` and `git add -A` take them along.
    pub(super) fn clean_and_read_files(&self) -> io::Result<LiveTree> {
        let (git, live) = (self.git, self.read_files()?);
        let left_out = live.left_out().iter();
        let unwanted =
            left_out.filter(|left| matches!(left.reason, Reason::Setup | Reason::NestedRepository));
        let mut paths = BTreeSet::from_iter(unwanted.map(|left| path_of(&left.path)));
        if paths.is_empty() || self.first_commit.is_none() {
            return Ok(live);
        }
        let list = "log -z --format= --name-only --no-renames --no-show-signature";
        let committed = BTreeSet::from_iter(git.paths(list, &self.own_commits())?);
        paths.retain(|path| committed.contains(path));
        if paths.is_empty() {
            return Ok(live);
        }
        let scratch = tempfile::tempdir_in(git.0.join(".git"))?;
        let on_disk = committed_view::tree_on_disk(git, scratch.path())?;
        let delivered = live.tree().map_err(io::Error::other)?;
        let index = scratch.path().join("index");
        let run = |words: &str, input: &[u8]| {
            text_of(git.command(words).env("GIT_INDEX_FILE", &index).env("GIT_LITERAL_PATHSPECS", "1"), input)
        };
        self.edit_commits(&self.own_commits(), BTreeMap::new(), |commit| {
            let tree = commit.tree();
            let differing =
                BTreeSet::from_iter(git.paths("diff-tree -r -z --name-only", &[&tree, &on_disk])?);
            let taken_along = &paths - &differing;
            if !taken_along.is_empty() {
                run(&format!("read-tree {tree}"), b"")?;
                run(
                    &format!("reset -q --pathspec-from-file=- --pathspec-file-nul {delivered}"),
                    &join(&taken_along),
                )?;
                commit.set_tree(&run("write-tree", b"")?);
            }
            Ok(())
        })?;
        self.read_files()
    }

    /// Whether a commit would have anything to add.
    pub(super) fn has_uncommitted(&self) -> io::Result<bool> {
        if self.git.run("status --porcelain -unormal", &[])?.is_empty() {
            return Ok(false);
        }
        Ok(self.read_files()?.has_uncommitted())
    }
}

impl Steward<'_> {
    pub(super) const fn route(&self) -> Route {
        if self.work.publishing.is_some() { Route::Publish } else { Route::Pull }
    }

    /// Nothing is delivered from the project's own directory.
    pub(super) fn delivers_commit(&self) -> bool {
        (self.work.publishing.is_some() || self.work.owns_tree) && self.start.tree.join(".git").is_dir()
    }

    /// `None` unless the session began in a subdirectory of a repository, or without git.
    fn plain_tree(&self) -> Option<PlainTree> {
        let opened = self.work.owns_tree.then(|| PlainTree::open(&self.start.tree, &self.start.dir))?;
        opened.inspect_err(|error| say(&format!("the files cannot be examined: {error}"))).ok()?
    }

    /// Whether the work can meet a refusal.
    pub(super) fn has_guards(&self) -> bool {
        self.delivers_commit() || self.plain_tree().is_some_and(|tree| tree.has_guards())
    }

    fn read_refusals(&mut self) -> io::Result<Vec<Refusal>> {
        let mut refusals = match self.plain_tree() {
            Some(tree) => tree.refusals().map_err(io::Error::other)?,
            None => Vec::new(),
        };
        if refusals.is_empty() && self.delivers_commit() {
            let branch = self.any_branch();
            let live = branch.clean_and_read_files()?;
            refusals = live.refusals(branch.route);
            // A hook can change files.
            self.examined = (!self.hooks.exist(branch.git)).then_some(live);
        }
        Ok(refusals)
    }

    /// What the model has to repair before its work can be delivered.
    pub(super) fn find_refusal(&mut self) -> Option<Finding> {
        // The commit and `pull` have the same guards, and report the rest.
        let refusals = self
            .read_refusals()
            .inspect_err(|error| say(&format!("the files cannot be examined: {error}")))
            .ok()?;
        let repairable = refusals.iter().filter(|refusal| refusal.is_repairable()).take(REFUSALS_MAX);
        let texts = Vec::from_iter(repairable.map(|refusal| redact(&self.secrets, refusal.to_string())));
        self.refusal = Some(texts.first()?.clone());
        Some(Finding::new("git commit", "would not have all of your work".into(), Some(texts.join("\n"))))
    }

    /// Names what the setup has edited in the result, and all that is left out in the pull request.
    pub(super) fn note_left_out(&mut self) {
        let examined = self.examined.take();
        let read = || self.delivers_commit().then(|| self.any_branch().read_files().ok()).flatten();
        let live = examined.or_else(read);
        let of_plain_tree = self.plain_tree().and_then(|tree| tree.setup_edits().ok());
        if let Some(paths) =
            of_plain_tree.or_else(|| Some(Vec::from_iter(setup_edits::paths(live.as_ref()?))))
        {
            self.strays.setup_edits = paths.iter().map(|path| path.display().to_string()).collect();
        }
        if let Some(live) = live.filter(|_| self.takes_statements() && !self.holds_back()) {
            self.report.notes.extend_from_slice(live.describe_left_out());
        }
    }

    /// Whether there is work to check. A session that publishes has none while its branch equals the base.
    pub(super) fn has_work_to_check(&self) -> bool {
        self.branch().is_none_or(|branch| {
            self.examined.as_ref().is_some_and(LiveTree::has_uncommitted) || branch.has_changes()
        })
    }

    /// The delivered tree of `top`, which is the session's tree or the linked worktree that has the work. Call it before any check.
    pub(super) fn take_delivered_tree(&mut self, top: &Path) -> Option<String> {
        match self.examined.take() {
            Some(live) if top == self.start.tree => live.tree().ok(),
            _ => committed_view::delivered_tree(Git(top)).ok(),
        }
    }

    /// Includes what was uncommitted when the session began. `files` is the delivered tree of `top`.
    pub(super) fn changed_files(&self, top: &Path, files: &str) -> Option<BTreeSet<String>> {
        let base = self.any_branch().fork_point()?;
        let changed = Git(top).paths("diff-tree -r -z --name-only", &[&base, files]).ok()?;
        Some(changed.iter().map(|path| path.display().to_string()).collect())
    }
}
