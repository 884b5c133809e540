//! Removes the merge commits from a branch whose repository could not merge them (rule G2).
//!
//! New commits are first merged as for any repository, so that the model resolves all conflicts at once. The branch's commits are then
//! applied to its base one by one. That ends with the same files, so it touches neither the tree nor the index, and moves HEAD in one step.

use std::io;
use std::path::PathBuf;

use stratavore_checkpoint::commit::Commit;

use super::branch::Branch;
use super::git::{join, output_of, split, text_of};
use super::rewrite::COMMITTED;
use crate::sessions::core::verdict::harmless_subject;

const SPARE_INDEX: &str = ".git/stratavore-rebase-index";

impl Branch<'_> {
    /// Call it with all work committed. Returns whether HEAD has moved. It stays if the rebase would change somebody else's commit, or
    /// replace commits that must stay.
    pub(super) fn rebase(&self) -> io::Result<bool> {
        let git = self.git;
        let rules = &self.publishing.rules;
        if !rules.rebases {
            return Ok(false);
        }
        let Some(base) = self.fork_point().filter(|base| git.is_ancestor(base, "HEAD")) else {
            return Ok(false);
        };
        let head = git.run("rev-parse HEAD", &[])?;
        let merges = git.run("rev-list --merges --topo-order", &[&head, "--not", &base, "--"])?;
        let Some(newest_merge) = merges.lines().next() else { return Ok(false) };

        // The published commits go first, so that they keep their ids unless the base has moved.
        let published = self.published();
        let middle = published.as_deref().unwrap_or(&base);
        let list = |range: &[&str]| git.run("rev-list --reverse --topo-order --no-merges", range);
        let older = list(&[middle, "--not", &base, "--"])?;
        let newer = list(&[&head, "--not", middle, &base, "--"])?;
        let mut tip = base.clone();
        for id in older.lines().chain(newer.lines()) {
            let Some(next) = self.apply(id, &tip)? else { return Ok(false) };
            tip = next;
        }
        let tip = self.add_rest(tip, newest_merge)?;

        let is_on_forge = !self.publishing.pushed.is_empty() || rules.follows_base;
        let kept = published.filter(|_| is_on_forge && !rules.may_rewrite);
        if tip == base || kept.is_some_and(|kept| !git.is_ancestor(&kept, &tip)) {
            return Ok(false);
        }
        git.run("update-ref HEAD", &[&tip, &head])?;
        git.run("update-ref", &[COMMITTED, &tip]).map(|_| true)
    }

    pub(super) fn read_commit(&self, id: &str) -> io::Result<Commit> {
        Ok(Commit::parse(&output_of(self.git.command("cat-file commit").arg(id), b"")?))
    }

    /// Other people's commits on the branch. A rebase or a move in a stack copies them, and the copies must not pass for the session's.
    pub(super) fn commits_of_others(&self) -> io::Result<Vec<Commit>> {
        let rules = &self.publishing.rules;
        let Some(base) = self.fork_point().filter(|_| rules.rebases || rules.stack.is_some()) else {
            return Ok(Vec::new());
        };
        let mut range = Vec::from(self.known_commits());
        range.retain(|name| !name.is_empty());
        range.extend(["--not", &base, "--"]);
        let mut commits = Vec::new();
        for id in self.git.run("rev-list --ignore-missing --no-merges", &range)?.lines() {
            commits.push(self.read_commit(id)?);
        }
        commits.retain(|commit| !commit.is_of_session());
        Ok(commits)
    }

    /// The new tip after the commit `id` is put on `tip`. `None` if it is somebody else's, and conflicts.
    pub(super) fn apply(&self, id: &str, tip: &str) -> io::Result<Option<String>> {
        let git = self.git;
        let mut commit = self.read_commit(id)?;
        let Some(parent) = commit.parents().pop() else { return Ok(None) };
        if parent == tip {
            return Ok(Some(id.into()));
        }
        let files = git.run("rev-parse", &[&format!("{tip}^{{tree}}")])?;
        // Git before 2.40 cannot be told the base of a merge.
        let onto = git.run_as_author("commit-tree -m onto -p", &[&parent, &files])?;
        let output = git
            .command("merge-tree --write-tree --name-only --no-messages -z")
            .args([onto.as_str(), id])
            .output()?;
        let records = split(&output.stdout);
        let Some((tree, conflicts)) = records.split_first() else {
            let said = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
            return Err(io::Error::other(format!("the commit {id:.10} cannot be rebased: {said:.300}")));
        };
        let mut tree = tree.to_string_lossy().into_owned();
        if !output.status.success() {
            if !commit.is_of_session() {
                return Ok(None);
            }
            tree = self.with_files_of("HEAD", &tree, conflicts)?;
        }
        if tree == files && commit.is_of_session() {
            return Ok(Some(tip.into()));
        }
        commit.move_onto(tip, &tree, &git.run_as(self.author(), "var GIT_COMMITTER_IDENT", &[])?);
        text_of(&mut git.command("hash-object -w -t commit --stdin"), &commit.to_bytes()).map(Some)
    }

    /// `tree` with the files of `commit` at the paths that conflict.
    pub(super) fn with_files_of(
        &self,
        commit: &str,
        tree: &str,
        conflicts: &[PathBuf],
    ) -> io::Result<String> {
        let index = self.git.0.join(SPARE_INDEX);
        let in_index = |words: &str| {
            let mut command = self.git.command(words);
            command.env("GIT_INDEX_FILE", &index).env("GIT_LITERAL_PATHSPECS", "1");
            command
        };
        // What an interrupted attempt has left.
        std::fs::remove_file(index.with_extension("lock")).ok();
        output_of(in_index("read-tree").arg(tree), b"")?;
        // Without paths, this would be another kind of reset.
        if !conflicts.is_empty() {
            let mut reset = in_index("reset -q --no-refresh --pathspec-from-file=- --pathspec-file-nul");
            output_of(reset.arg(commit), &join(conflicts))?;
        }
        let resolved = text_of(&mut in_index("write-tree"), b"");
        std::fs::remove_file(&index).ok();
        resolved
    }

    /// Adds a commit with what only the merges had, such as a call that was adapted to the new base.
    pub(super) fn add_rest(&self, tip: String, merge: &str) -> io::Result<String> {
        let git = self.git;
        if git.run("rev-parse", &[&format!("{tip}^{{tree}}")])? == git.run("rev-parse HEAD^{tree}", &[])? {
            return Ok(tip);
        }
        let mut message = self.read_commit(merge)?.message;
        if message.starts_with(b"Merge ") {
            message = harmless_subject(&format!("Adapt the change to {}", self.publishing.base)).into();
        }
        let message = self.with_trailers(&message)?;
        git.run_as(
            self.author(),
            "commit-tree HEAD^{tree} -p",
            &[&tip, "-m", &String::from_utf8_lossy(&message)],
        )
    }
}
