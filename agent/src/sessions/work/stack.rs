//! Keeps the change of a stacked session on top of the branch below it (rule G12).
//!
//! The change is the difference between the session's *foundation* and its files, and only that difference moves. A plain merge of a
//! branch that was squashed or rewritten would find false conflicts, and bring back what a review has removed.

use std::io;

use stratavore_checkpoint::Route;
use stratavore_checkpoint::commit::SESSION_TRAILER;
use stratavore_journal::publishing::StackRules;

use super::Steward;
use super::branch::{Branch, merge_subject};
use super::git::Git;

/// The commits of a change that moves onto a base which lacks its foundation. People's commits are copied too, because a merge commit
/// would keep the old foundation on the branch, and a rebase merge would then apply that again.
#[derive(Debug, Default)]
struct Replay {
    /// The oldest first.
    commits: Vec<String>,
    has_persons: bool,
}

/// Whether the session's change has ever moved in a stack. A check run has no rules that would say so.
pub(super) fn has_foundation(git: Git<'_>) -> bool {
    git.run("for-each-ref --count=1", &["refs/stratavore/foundation/"]).is_ok_and(|refs| !refs.is_empty())
}

/// The foundation before the last move.
fn previous_ref(stack: &StackRules) -> String {
    format!("{}-previous", stack.foundation_ref)
}

/// Each task in a chain adds a numbered *mark* here: a commit on HEAD with the files that it was handed. The message has the task's
/// name, and then those of the predecessors whose work these files are.
const HANDED_REFS: &str = "refs/stratavore/handed/";

/// The newest first.
pub(super) fn marks(git: Git<'_>) -> io::Result<Vec<String>> {
    let names = git.run("for-each-ref --sort=-refname --format=%(refname)", &[HANDED_REFS])?;
    Ok(names.lines().map(String::from).collect())
}

fn names_in(git: Git<'_>, mark: &str) -> io::Result<Vec<String>> {
    let message = git.run("log -1 --no-show-signature --format=%B", &[mark, "--"])?;
    Ok(message.split_whitespace().map(String::from).collect())
}

impl Branch<'_> {
    /// The commits with what the session was handed of the work of `sessions`. That work may have been published only afterwards, so
    /// it may be uncommitted, or lack its trailers.
    fn handed_work(&self, sessions: &[String]) -> io::Result<Vec<String>> {
        let git = self.git;
        let marks = marks(git)?;
        let mut found = Vec::new();
        for (age, mark) in marks.iter().enumerate() {
            let names = names_in(git, mark)?;
            if names.len() > 1 && names[1..].iter().all(|name| sessions.contains(name)) {
                let head = format!("{mark}^");
                let is_committed = git.run("diff-tree --quiet", &[&head, mark, "--"]).is_ok();
                found.extend(git.commit_of(if is_committed { &head } else { mark }));
                if age == 0 {
                    return Ok(found);
                }
                break;
            }
        }
        // Tasks without a pull request have added to it since.
        let Some(newest) = marks.first() else { return Ok(found) };
        for name in sessions {
            let pattern = format!("--grep=^{SESSION_TRAILER}{}$", name.replace('.', "[.]"));
            let commit = git.run("rev-list -1 --topo-order --basic-regexp", &[&pattern, newest, "--"])?;
            found.extend(Some(commit).filter(|commit| !commit.is_empty()));
        }
        Ok(found)
    }

    /// The commit below the session's own change.
    fn foundation(&self, stack: &StackRules, tip: &str) -> io::Result<String> {
        let git = self.git;
        let is_in_head = |commit: &String| git.is_ancestor(commit, "HEAD");
        let shared = git.run("merge-base --all HEAD", &[tip])?;
        // Otherwise somebody else has rebased the branch on newer commits.
        let is_current =
            |commit: &String| is_in_head(commit) || shared.lines().all(|part| git.is_ancestor(part, commit));
        let mut known = Vec::new();
        if let Some(recorded) = git.commit_of(&stack.foundation_ref) {
            // The model may have aborted the last move.
            let previous = git.commit_of(&previous_ref(stack)).filter(|_| !is_in_head(&recorded));
            let previous = previous.filter(|commit| is_in_head(commit) || self.is_mark_in_head(commit));
            known.push(previous.unwrap_or(recorded));
        } else if let Some(first) = stack.first_foundation.clone().filter(is_in_head) {
            known.push(first);
        } else {
            known = self.handed_work(&stack.sessions)?;
        }
        known.retain(|commit| is_current(commit) || self.is_mark_in_head(commit));
        known.extend(shared.lines().map(String::from));
        self.join(&known)
    }

    /// `published` with what the session has since merged from below, which is not its unpublished work either.
    pub(super) fn with_foundation(&self, published: String) -> io::Result<String> {
        let git = self.git;
        let recorded = self.publishing.rules.stack.as_ref().and_then(|it| git.commit_of(&it.foundation_ref));
        let is_merged_since = |id: &String| git.is_ancestor(id, "HEAD") && !git.is_ancestor(id, &published);
        let Some(foundation) = recorded.filter(is_merged_since) else { return Ok(published) };
        // A conflict keeps its markers, so that its resolution conflicts again.
        let merge =
            git.command("merge-tree --write-tree --no-messages").args([&published, &foundation]).output()?;
        let output = String::from_utf8_lossy(&merge.stdout);
        let tree = output.lines().next().unwrap_or_default();
        git.run_as_author("commit-tree -m joined -p", &[&published, "-p", &foundation, tree])
    }

    /// Records the foundation of the leader's copy of the change, once HEAD has been put on that copy.
    fn follow_restack(&self, stack: &StackRules) -> io::Result<()> {
        let git = self.git;
        let Some(copy) = stack.restacked.iter().find(|copy| git.is_ancestor(&copy.commit, "HEAD")) else {
            return Ok(());
        };
        match git.commit_of(&stack.foundation_ref) {
            Some(recorded) if git.is_ancestor(&recorded, "HEAD") => return Ok(()),
            Some(recorded) => _ = git.run("update-ref", &[&previous_ref(stack), &recorded])?,
            None => {}
        }
        git.run("update-ref", &[&stack.foundation_ref, &copy.fork]).map(drop)
    }

    /// Whether `commit` is a mark on a commit of HEAD. Its uncommitted files have then gone into the session's own commits.
    fn is_mark_in_head(&self, commit: &str) -> bool {
        let marks = self.git.run("for-each-ref --points-at", &[commit, HANDED_REFS]);
        marks.is_ok_and(|marks| !marks.is_empty()) && self.git.is_ancestor(&format!("{commit}^"), "HEAD")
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

    /// The commits that move with the change. `None` if the branch must not be rewritten.
    fn plan_replay(&self, stack: &StackRules, foundation: &str, tip: &str) -> io::Result<Option<Replay>> {
        if !self.publishing.pushed.is_empty() && !self.publishing.rules.may_rewrite {
            return Ok(None);
        }
        let published = self.published();
        let mut replay = Replay::default();
        let range = ["HEAD", "--not", foundation, tip, "--"];
        for id in self.git.run("rev-list --reverse --topo-order", &range)?.lines() {
            let commit = self.read_commit(id)?;
            let is_of = |name: &str| {
                let trailer = format!("{SESSION_TRAILER}{name}");
                commit.message.split(|byte| *byte == b'\n').any(|line| line == trailer.as_bytes())
            };
            // Such as those of a pull request that was merged into this one.
            let is_taken_in = || {
                !stack.sessions.iter().any(|name| is_of(name))
                    && published.as_ref().is_some_and(|last| self.git.is_ancestor(id, last))
            };
            replay.has_persons |= !commit.is_of_session();
            if commit.parents().len() == 1
                && (is_of(self.session) || !commit.is_of_session() || is_taken_in())
            {
                replay.commits.push(id.to_owned());
            }
        }
        Ok(Some(replay))
    }

    /// Makes the next commit a merge of `tip` into `head`, with the files as they are. So nobody's commit is lost.
    fn merge_instead(&self, head: &str, tip: &str) -> io::Result<()> {
        std::fs::write(self.git.0.join(".git/MERGE_HEAD"), format!("{tip}\n"))?;
        self.git.run("update-ref HEAD", &[head]).map(drop)
    }

    /// Call it with all work committed. Conflicts are left in the tree, and the message for their commit is returned.
    fn move_change(&self, stack: &StackRules, foundation: &str, tip: &str) -> io::Result<Option<String>> {
        let git = self.git;
        let head = git.run("rev-parse HEAD", &[])?;
        let is_forward = git.is_ancestor(foundation, tip) && git.is_ancestor(foundation, "HEAD");
        let mut message = merge_subject(&self.publishing.base);
        let mut replay = None;
        if !is_forward {
            let planned = self.plan_replay(stack, foundation, tip)?;
            let messages = self.messages_after(foundation)?;
            // Otherwise its own commits have work of the tasks below it too, which must not come back with them.
            let has_foundation =
                git.run("rev-list --no-merges", &[foundation, "--not", "HEAD", "--"])?.is_empty();
            self.bring_in(tip, Some(foundation), true)?;
            match planned {
                Some(planned) if has_foundation && self.conflicts()?.is_empty() => replay = Some(planned),
                Some(Replay { has_persons: false, .. }) => message = messages.unwrap_or(message),
                _ => self.merge_instead(&head, tip)?,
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
        if let Some(replay) = replay
            && !self.restore_commits(&replay.commits, tip)?
            && replay.has_persons
        {
            self.merge_instead(&head, tip)?;
            self.commit_staged(&message)?;
        }
        Ok(None)
    }

    /// Puts copies of `commits` on `tip` in place of HEAD, with the same files in the end. Returns false, and leaves HEAD, if a person's
    /// commit conflicts or nothing is left of the change.
    fn restore_commits(&self, commits: &[String], tip: &str) -> io::Result<bool> {
        let head = self.git.run("rev-parse HEAD", &[])?;
        if head == tip {
            return Ok(false);
        }
        let mut copy = tip.to_owned();
        for id in commits {
            let Some(next) = self.apply(id, &copy)? else { return Ok(false) };
            copy = next;
        }
        let copy = self.add_rest(copy, &head)?;
        self.git.run("update-ref HEAD", &[&copy, &head])?;
        self.git.run("update-ref", &[super::rewrite::COMMITTED, &copy]).map(|_| true)
    }
}

impl Steward<'_> {
    /// Call it before the model's first turn, which may amend the commits that it was handed.
    pub(super) fn mark_handed(&self) -> io::Result<()> {
        let git = Git(&self.start.tree);
        let Some(givers) = self.work.handed_by.as_ref().filter(|_| git.commit_of("HEAD").is_some()) else {
            return Ok(());
        };
        let marks = marks(git)?;
        let mut message = vec![self.start.name.clone()];
        // Conflict markers are nobody's work.
        message.extend(givers.iter().filter(|_| self.work.terms.conflicts.is_empty()).cloned());
        if let Some(newest) = marks.first()
            && names_in(git, newest)?.first() == message.first()
        {
            return Ok(());
        }
        let branch = self.any_branch();
        let mut tree = "HEAD^{tree}".to_owned();
        if branch.has_uncommitted()? {
            let files = branch.read_files()?;
            // A file that may not be delivered stays out of the repository.
            if files.refusals(Route::Publish).is_empty() {
                tree = files.tree().map_err(io::Error::other)?;
            }
        }
        let mark = git.run_as_author("commit-tree -p HEAD -m", &[&message.join("\n"), &tree])?;
        git.run("update-ref", &[&format!("{HANDED_REFS}{:06}", marks.len()), &mark]).map(drop)
    }

    /// Call it after [`Branch::merge`]. It can be repeated. Returns what the model should know.
    pub(super) fn follow_stack(&mut self, is_beside_program: bool) -> io::Result<Option<String>> {
        let Some(publishing) = &self.work.publishing else { return Ok(None) };
        let stack = publishing.rules.stack.as_ref().filter(|stack| stack.onto.is_some());
        let (Some(stack), Some(tip)) = (stack, &publishing.base_tip) else { return Ok(None) };
        let branch = Branch { is_beside_program, ..self.any_branch() };
        let git = branch.git;
        branch.follow_restack(stack)?;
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
            let foundation = branch.foundation(stack, tip)?;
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
