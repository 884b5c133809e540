//! Keeps the change of a stacked session on top of the branch below it (rule G12).
//!
//! The change is the difference between the session's *foundation* and its files, and only that difference moves. A plain merge of a
//! branch that was squashed or rewritten would find false conflicts, and bring back what a review has removed.

use std::io;

use stratavore_checkpoint::commit::SESSION_TRAILER;
use stratavore_journal::publishing::StackRules;

use super::Steward;
use super::branch::{Branch, merge_subject};
use super::git::Git;

/// The foundation before the last move.
fn previous_ref(stack: &StackRules) -> String {
    format!("{}-previous", stack.foundation_ref)
}

/// HEAD as the session's predecessors have left it.
pub(super) fn handed_ref(session_id: &str) -> String {
    format!("refs/stratavore/handed/{session_id}")
}

impl Branch<'_> {
    /// The commit below the session's own change. `handed` is from [`handed_ref`].
    fn foundation(&self, stack: &StackRules, handed: &str, tip: &str) -> io::Result<String> {
        let git = self.git;
        let is_in_head = |commit: &String| git.is_ancestor(commit, "HEAD");
        let mut known = Vec::new();
        if let Some(recorded) = git.commit_of(&stack.foundation_ref) {
            // The model may have aborted the last move.
            let previous = git.commit_of(&previous_ref(stack)).filter(|_| !is_in_head(&recorded));
            known.push(previous.filter(is_in_head).unwrap_or(recorded));
        } else if let Some(first) = stack.first_foundation.clone().filter(is_in_head) {
            known.push(first);
        } else if git.commit_of(handed).is_some() {
            for name in &stack.sessions {
                let pattern = format!("--grep=^{SESSION_TRAILER}{}$", name.replace('.', "[.]"));
                let newest = git.run("rev-list -1 --topo-order --basic-regexp", &[&pattern, handed, "--"])?;
                known.extend(Some(newest).filter(|commit| !commit.is_empty()));
            }
        }
        let shared = git.run("merge-base --all HEAD", &[tip])?;
        // Somebody else has rebased the branch on newer commits.
        known.retain(|commit| is_in_head(commit) || shared.lines().all(|part| git.is_ancestor(part, commit)));
        known.extend(shared.lines().map(String::from));
        self.join(&known)
    }

    /// A commit with the changes of all these. One that conflicts with those before it is left out.
    fn join(&self, commits: &[String]) -> io::Result<String> {
        let git = self.git;
        let mut joined = commits.first().cloned().unwrap_or_default();
        for commit in commits {
            if git.is_ancestor(&joined, commit) {
                joined.clone_from(commit);
            } else if !git.is_ancestor(commit, &joined)
                && let Ok(tree) = git.run("merge-tree --write-tree", &[&joined, commit])
            {
                joined = git.run_as_author("commit-tree -m joined -p", &[&joined, "-p", commit, &tree])?;
            }
        }
        Ok(joined)
    }

    /// The session's own commits above `foundation`, the oldest first. `None` if they must not be replaced.
    fn replaceable_commits(&self, foundation: &str, tip: &str) -> io::Result<Option<Vec<String>>> {
        if !self.publishing.pushed.is_empty() && !self.publishing.rules.may_rewrite {
            return Ok(None);
        }
        let trailer = format!("{SESSION_TRAILER}{}", self.session);
        let mut own = Vec::new();
        let range = ["HEAD", "--not", foundation, tip, "--"];
        for id in self.git.run("rev-list --reverse --topo-order", &range)?.lines() {
            let commit = self.read_commit(id)?;
            if !commit.is_of_session() {
                return Ok(None);
            }
            let is_own = commit.message.split(|byte| *byte == b'\n').any(|line| line == trailer.as_bytes());
            if is_own && commit.parents().len() == 1 {
                own.push(id.to_owned());
            }
        }
        Ok(Some(own))
    }

    /// Call it with all work committed. Conflicts are left in the tree, and the message for their commit is returned.
    fn move_change(&self, stack: &StackRules, foundation: &str, tip: &str) -> io::Result<Option<String>> {
        let git = self.git;
        let is_forward = git.is_ancestor(foundation, tip) && git.is_ancestor(foundation, "HEAD");
        let mut message = merge_subject(&self.publishing.base);
        let mut replayed = None;
        if !is_forward {
            let head = git.run("rev-parse HEAD", &[])?;
            replayed = self.replaceable_commits(foundation, tip)?;
            let messages = self.messages_after(foundation)?;
            self.bring_in(tip, Some(foundation), true)?;
            if replayed.is_none() {
                // The same files become a merge commit, so nobody's commit is lost.
                std::fs::write(git.0.join(".git/MERGE_HEAD"), format!("{tip}\n"))?;
                git.run("update-ref HEAD", &[&head])?;
            } else if !self.conflicts()?.is_empty() {
                message = messages.unwrap_or(message);
            }
        } else if !git.is_ancestor(tip, "HEAD") {
            self.bring_in(tip, None, true)?;
        }
        if foundation != tip {
            git.run("update-ref", &[&previous_ref(stack), foundation])?;
        }
        git.run("update-ref", &[&stack.foundation_ref, tip])?;
        if !self.conflicts()?.is_empty() {
            return Ok(Some(message));
        }
        self.stage()?;
        self.commit_staged(&message)?;
        if let Some(commits) = replayed {
            self.restore_commits(&commits, tip)?;
        }
        Ok(None)
    }

    /// Puts copies of `commits` on `tip` in place of HEAD, with the same files in the end.
    fn restore_commits(&self, commits: &[String], tip: &str) -> io::Result<()> {
        let head = self.git.run("rev-parse HEAD", &[])?;
        let mut copy = tip.to_owned();
        for id in commits.iter().filter(|_| head != tip) {
            let Some(next) = self.apply(id, &copy)? else { return Ok(()) };
            copy = next;
        }
        let copy = self.add_rest(copy, &head)?;
        self.git.run("update-ref HEAD", &[&copy, &head])?;
        self.git.run("update-ref", &[super::rewrite::COMMITTED, &copy]).map(drop)
    }
}

impl Steward<'_> {
    /// Call it before the model's first turn, which may amend the commits that it was handed.
    pub(super) fn mark_handed(&self) -> io::Result<()> {
        let (git, name) = (Git(&self.start.tree), handed_ref(&self.start.session));
        if self.work.has_predecessors && git.commit_of(&name).is_none() && git.commit_of("HEAD").is_some() {
            git.run("update-ref", &[&name, "HEAD"])?;
        }
        Ok(())
    }

    /// Call it after [`Branch::merge`]. It can be repeated. Returns what the model should know.
    pub(super) fn follow_stack(&mut self, is_beside_program: bool) -> io::Result<Option<String>> {
        let Some(publishing) = &self.work.publishing else { return Ok(None) };
        let stack = publishing.rules.stack.as_ref().filter(|stack| stack.onto.is_some());
        let (Some(stack), Some(tip)) = (stack, &publishing.base_tip) else { return Ok(None) };
        let branch = Branch { is_beside_program, ..self.any_branch() };
        let git = branch.git;
        let has_tip = git.is_ancestor(tip, "HEAD");
        if publishing.rules.follows_base {
            // Such a session has kept to the tip already.
            if has_tip {
                git.run("update-ref", &[&stack.foundation_ref, tip])?;
            }
        } else if branch.conflicts()?.is_empty()
            && !(has_tip && git.commit_of(&stack.foundation_ref).as_ref() == Some(tip))
        {
            branch.commit(&self.commit_message())?;
            let foundation = branch.foundation(stack, &handed_ref(&self.start.session), tip)?;
            if let Some(message) = branch.move_change(stack, &foundation, tip)? {
                self.report.statement.commit_message = Some(message);
                self.save_report();
            }
        }
        Ok(Some(describe(Git(&self.start.tree), stack, &publishing.base, tip)))
    }
}

fn describe(git: Git<'_>, stack: &StackRules, base: &str, tip: &str) -> String {
    let place = format!("your change is on top of origin/{base}, and your pull request has only that change");
    let is_other = |previous: &String| git.run("diff-tree --quiet", &[previous, tip, "--"]).is_err();
    let Some(previous) = git.commit_of(&previous_ref(stack)).filter(is_other) else { return place };
    format!(
        "{place}; `git diff {previous:.12} {tip:.12}` shows how the work below yours has last changed, for example in review: \
         keep that, bring back nothing that it has removed, and adapt your change to it"
    )
}
