//! Merges the commits that a person has pushed (rule G2).
//!
//! They follow a commit that the person has pulled or pushed before, and the session gets the difference from that one. The history is
//! the person's own wherever that has no edit twice:
//!
//! - If the session has no commit that they lack, its branch moves forward to theirs. Its later edits stay uncommitted.
//! - If it still has the commit that they follow, the two are merged.
//! - Otherwise it has committed, rebased, signed or squashed that work since. Their commits are then copied onto its branch.

use std::collections::BTreeMap;
use std::io;

use stratavore_checkpoint::commit::{Commit, SESSION_TRAILER};
use stratavore_checkpoint::{PULLED_TRAILER, PUSH_REFS, PushRef, Route};

use super::branch::{Branch, INCOMING};
use super::git::{Git, split, text_of};
use super::{Purpose, Steward};

/// A push as the session's refs have it.
#[derive(Debug)]
struct Push {
    id: String,
    /// By [`PushRef::as_str`].
    refs: BTreeMap<String, String>,
}

impl Push {
    /// The oldest first.
    fn read_all(git: Git<'_>) -> io::Result<Vec<Self>> {
        let mut all = BTreeMap::<String, BTreeMap<String, String>>::new();
        for line in git.run("for-each-ref --format=%(refname:lstrip=3)/%(objectname)", &[PUSH_REFS])?.lines()
        {
            if let [id, name, commit] = Vec::from_iter(line.split('/'))[..] {
                all.entry(id.into()).or_default().insert(name.into(), commit.into());
            }
        }
        Ok(all.into_iter().map(|(id, refs)| Self { id, refs }).collect())
    }

    fn get(&self, name: PushRef) -> Option<&str> {
        self.refs.get(name.as_str()).map(String::as_str)
    }

    /// Its tip, while it is neither merged nor refused.
    fn waiting(&self) -> Option<&str> {
        self.get(PushRef::Tip)
            .filter(|_| self.get(PushRef::Merged).is_none() && self.get(PushRef::Refused).is_none())
    }

    fn set(&self, git: Git<'_>, name: PushRef, commit: &str) -> io::Result<()> {
        let name = name.of(&self.id);
        // What an interrupted call has left.
        std::fs::remove_file(git.0.join(format!(".git/{name}.lock"))).ok();
        git.run("update-ref", &[&name, commit]).map(drop)
    }
}

/// Why a push is not merged.
#[derive(Debug)]
enum Obstacle {
    /// The session's own work cannot be committed. The push waits for the repair.
    Work(io::Error),
    /// Another try would fail too, and so would every later run.
    Commits(io::Error),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self::Work(error)
    }
}

impl Branch<'_> {
    /// It can be repeated wherever it is interrupted. Returns false while conflicts are left.
    fn merge_push(&self, push: &Push, tip: &str, message: &str) -> Result<bool, Obstacle> {
        let git = self.git;
        let has = |commit: &str| ["HEAD", "MERGE_HEAD"].iter().any(|head| git.is_ancestor(commit, head));
        if !self.conflicts()?.is_empty() {
            return Ok(false);
        }
        if !push.get(PushRef::Incoming).is_some_and(has) && !has(tip) {
            self.begin_push(push, tip, message)?;
            if !self.conflicts()?.is_empty() {
                return Ok(false);
            }
        }
        if self.is_merging() {
            self.commit_work(&format!("Merge commit '{tip:.12}'"))?;
        } else if !git.run("ls-files -u", &[])?.is_empty() {
            // The model has only removed the markers.
            self.stage()?;
        }
        // A checkpoint can withhold only a file that is not staged. A guard keeps the branch's own settings in the index.
        if self.guard.is_none() {
            git.run("reset -q", &[])?;
        }
        git.run("update-ref -d", &[INCOMING])?;
        push.set(git, PushRef::Merged, tip)?;
        Ok(true)
    }

    /// Conflicts are left in the tree.
    fn begin_push(&self, push: &Push, tip: &str, message: &str) -> Result<(), Obstacle> {
        let git = self.git;
        if self.is_merging() {
            self.commit_work(message)?;
        }
        let head = git.run("rev-parse HEAD", &[])?;
        let since = self.find_since(push, tip).map_err(Obstacle::Commits)?;
        push.set(git, PushRef::Since, &since)?;
        let not_pulled =
            ["--invert-grep", &format!("--grep=^{PULLED_TRAILER}"), &since, "--not", &head, "--"];
        if git.is_ancestor(&head, tip) && git.run("rev-list -1", &not_pulled)?.is_empty() {
            self.stage()?;
            push.set(git, PushRef::Incoming, tip)?;
            let base = self.combine(&since, &head)?;
            if self.has_staged() {
                git.run_as_author("commit -q --cleanup=whitespace -m", &[message])?;
            }
            if let Err(error) = self.bring_in(tip, Some(&base), true) {
                git.run("reset -q --soft", &[&head])?;
                return Err(Obstacle::Commits(error));
            }
            return Ok(());
        }
        self.commit_work(message)?;
        let is_shared = git.is_ancestor(&since, "HEAD") && git.is_ancestor(&since, tip);
        let (incoming, base) = if is_shared && !self.publishing.rules.rebases {
            (tip.to_owned(), None)
        } else {
            self.copy_commits(&since, tip).map_err(Obstacle::Commits)?
        };
        push.set(git, PushRef::Incoming, &incoming)?;
        self.bring_in(&incoming, base.as_deref(), true).map(drop).map_err(Obstacle::Commits)
    }

    /// A commit with everything that the person had of the session, or that they have pushed before.
    fn find_since(&self, push: &Push, tip: &str) -> io::Result<String> {
        let git = self.git;
        let shared = git
            .run("merge-base HEAD", &[tip])
            .map_err(|_| io::Error::other("they share no history with the session's branch"))?;
        let mut since = match push.get(PushRef::Since) {
            Some(since) => since.to_owned(),
            // The person has fetched the branch from the forge.
            None => {
                let own = format!("--grep={SESSION_TRAILER}{}", self.session);
                let newest = git.run("rev-list -1 --first-parent -F", &[&own, tip, "--not", "HEAD", "--"])?;
                if newest.is_empty() { shared } else { newest }
            }
        };
        for earlier in Push::read_all(git)? {
            if let Some(merged) = earlier.get(PushRef::Merged).filter(|merged| git.is_ancestor(merged, tip)) {
                since = self.combine(&since, merged)?;
            }
        }
        Ok(since)
    }

    /// A commit that has both. It is `first` if they conflict.
    fn combine(&self, first: &str, second: &str) -> io::Result<String> {
        let git = self.git;
        if git.is_ancestor(second, first) {
            return Ok(first.into());
        }
        if git.is_ancestor(first, second) {
            return Ok(second.into());
        }
        match git.run("merge-tree --write-tree", &[first, second]) {
            Ok(tree) => git.run_as_author(
                "commit-tree -p",
                &[first, "-p", second, "-m", &format!("{PULLED_TRAILER}-"), &tree],
            ),
            Err(_) => Ok(first.into()),
        }
    }

    /// Like [`Self::combine`], with what `ours` and `theirs` share. Both may have merged the target branch since `known`.
    fn common(&self, known: &str, ours: &str, theirs: &str) -> io::Result<String> {
        self.combine(known, &self.git.run("merge-base", &[ours, theirs])?)
    }

    /// Copies the commits from `since` to `tip` onto HEAD, and returns the last copy. The person's side wins each conflict. If there was
    /// one, it also returns the commit from which the session's work has to be applied again, which shows the conflict to the model.
    fn copy_commits(&self, since: &str, tip: &str) -> io::Result<(String, Option<String>)> {
        let git = self.git;
        let head = git.run("rev-parse HEAD", &[])?;
        let target = self.base_rule.map(|rule| rule.tip.as_str());
        let range = Vec::from_iter([tip, "--not", since, &head].into_iter().chain(target).chain(["--"]));
        let ids = git.run("rev-list --ignore-missing --reverse --first-parent", &range)?;
        // A person who has rebased the branch has copies of the session's own commits.
        let mut replaced = Vec::new();
        for id in git.run("rev-list", &[since, "--not", tip, "--"])?.lines() {
            replaced.push(self.read_commit(id)?);
        }
        let committer = git.run_as(self.author(), "var GIT_COMMITTER_IDENT", &[])?;
        let (mut copy, mut previous, mut has_conflicts) = (head.clone(), since.to_owned(), false);
        for id in ids.lines() {
            let mut commit = self.read_commit(id)?;
            if id != tip && replaced.iter().any(|old| old.authorship() == commit.authorship()) {
                continue;
            }
            let (tree, is_clean) = self.apply_difference(&self.common(&previous, &copy, id)?, id, &copy)?;
            has_conflicts |= !is_clean;
            previous = id.into();
            let of_target = target.and_then(|target| git.run("merge-base", &[id, target]).ok());
            let mut merged = Vec::from_iter(commit.parents().into_iter().skip(1).chain(of_target));
            merged.dedup();
            merged.retain(|parent| !git.is_ancestor(parent, &copy) && !git.is_ancestor(parent, since));
            // After a rebase. As a merge, the copy would hide its edit from `git log -p`, and a rebase would drop the commit.
            if commit.parents().len() == 1
                && let Some(moved_target) = merged.pop()
            {
                copy = self.merge_commit(&copy, &moved_target)?;
            }
            if merged.is_empty() && tree == self.read_commit(&copy)?.tree() {
                continue;
            }
            commit.move_onto(&copy, &tree, &committer);
            for parent in &merged {
                commit.add_parent(parent);
            }
            copy = text_of(&mut git.command("hash-object -w -t commit --stdin"), &commit.to_bytes())?;
        }
        let base = has_conflicts.then(|| self.common(since, &head, tip)).transpose()?;
        Ok((copy, base))
    }

    /// A merge that has no edit of its own. `theirs` wins each conflict.
    fn merge_commit(&self, ours: &str, theirs: &str) -> io::Result<String> {
        let git = self.git;
        let (tree, _) = self.apply_difference(&git.run("merge-base", &[ours, theirs])?, theirs, ours)?;
        let mut message = format!("Merge commit '{theirs:.12}'");
        if self.route == Route::Publish {
            message = String::from_utf8_lossy(&self.with_trailers(message.as_bytes())?).into();
        }
        git.run_as(self.author(), "commit-tree -p", &[ours, "-p", theirs, "-m", &message, &tree])
    }

    /// The files of `onto` with the difference from `from` to `to`, and whether that was free of conflicts.
    fn apply_difference(&self, from: &str, to: &str, onto: &str) -> io::Result<(String, bool)> {
        let git = self.git;
        // Git before 2.40 cannot be told the base of a merge.
        let side = |commit: &str| {
            git.run_as_author("commit-tree -m side -p", &[from, &format!("{commit}^{{tree}}")])
        };
        let sides = [side(onto)?, side(to)?];
        let merge = |options: &[&str]| {
            let mut command = git.command("merge-tree --write-tree --name-only --no-messages -z");
            let output = command.args(options).args(&sides).output()?;
            io::Result::Ok((split(&output.stdout), output.status.success()))
        };
        let (mut records, is_clean) = merge(&[])?;
        // Git before 2.43 lacks the option. The person's side then wins in whole files.
        if !is_clean
            && let (by_lines, _) = merge(&["-Xtheirs"])?
            && !by_lines.is_empty()
        {
            records = by_lines;
        }
        let failure = || io::Error::other(format!("git cannot apply the commit {to:.10}"));
        let (tree, conflicts) = records.split_first().ok_or_else(failure)?;
        let tree = tree.to_string_lossy();
        let tree = if conflicts.is_empty() { tree.into() } else { self.with_files_of(to, &tree, conflicts)? };
        Ok((tree, is_clean))
    }

    /// Also concludes a merge.
    fn commit_work(&self, message: &str) -> io::Result<()> {
        if self.route == Route::Publish {
            return self.commit(message);
        }
        self.stage()?;
        if self.is_merging() || self.has_staged() {
            self.git.run_as_author("commit -q --cleanup=whitespace -m", &[message])?;
        }
        Ok(())
    }

    /// The commits that people have pushed. Neither they nor their copies may pass for the session's.
    pub(super) fn pushed_commits(&self) -> io::Result<Vec<Commit>> {
        let mut commits = Vec::new();
        for push in Push::read_all(self.git)? {
            let (Some(tip), Some(since)) = (push.get(PushRef::Tip), push.get(PushRef::Since)) else {
                continue;
            };
            for id in self.git.run("rev-list", &[tip, "--not", since, "--remotes", "--"])?.lines() {
                commits.push(self.read_commit(id)?);
            }
        }
        Ok(commits)
    }
}

impl Steward<'_> {
    fn waiting_pushes(&self) -> Vec<Push> {
        let work = self.work;
        let may_merge = work.purpose == Purpose::Session && work.check_run.is_none() && !work.is_planning;
        if !may_merge || !self.delivers_commit() {
            return Vec::new();
        }
        let mut pushes = Push::read_all(Git(&self.start.tree)).unwrap_or_default();
        pushes.retain(|push| push.waiting().is_some());
        pushes
    }

    pub(super) fn has_waiting_push(&self) -> bool {
        !self.waiting_pushes().is_empty()
    }

    /// The pushes that the model is to build on. One with conflicts has its edits in the files already.
    pub(super) fn kept_ranges(&self) -> Vec<(String, String)> {
        if !self.work.owns_tree || !self.start.tree.join(".git").is_dir() {
            return Vec::new();
        }
        let range = |push: &Push| {
            push.get(PushRef::Incoming).filter(|_| push.get(PushRef::Refused).is_none())?;
            Some((push.get(PushRef::Since)?.into(), push.get(PushRef::Tip)?.into()))
        };
        Push::read_all(Git(&self.start.tree)).unwrap_or_default().iter().filter_map(range).collect()
    }

    /// Merges the pushes in their order, up to the first conflict. A refusal fails the whole run, so it is repeated here.
    pub(super) fn merge_pushes(&mut self, notes: &mut Vec<String>) -> io::Result<()> {
        for push in self.waiting_pushes() {
            let Some(tip) = push.waiting() else { continue };
            let branch = self.any_branch();
            let message =
                if self.work.publishing.is_some() { self.commit_message() } else { self.work_message() };
            match branch.merge_push(&push, tip, &message) {
                Ok(true) => notes.push(format!("the pushed commits up to {tip:.10} were merged")),
                Ok(false) => break,
                Err(Obstacle::Work(error)) => return Err(error),
                Err(Obstacle::Commits(error)) => {
                    push.set(branch.git, PushRef::Refused, tip)?;
                    self.refused_push = Some(format!("the push of {tip:.10} is dropped: {error}"));
                }
            }
            // The message describes uncommitted work.
            if !self.any_branch().has_uncommitted()? && self.report.statement.commit_message.take().is_some()
            {
                self.save_report();
            }
        }
        self.refused_push.clone().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }
}
