//! Makes the commit at the tip of a pulled branch.

use super::history::{History, independent_commits};
use super::other_work::OwnTips;
use super::{PULLED_REF_PREFIX, Pull};
use crate::error::Result;
use crate::git::lossy_string;
use crate::pushes::merged_tips;
use crate::repository::Repository;

/// With the session's id, it tells the commits that pulls have made from the session's own.
pub const PULLED_TRAILER: &str = "Stratavore-Pulled: ";
const JOIN_MESSAGE: &str = "Merge the task's branch\n\nThe task has the pushed commits under other ids, since it has copied, rebased or signed them.";

impl Pull<'_> {
    /// Returns a commit with this tree that descends from the heads of `history`. It is a new one only if neither its
    /// parent nor the last pulled commit will do.
    pub(super) fn commit_tree(
        &self,
        local: &Repository,
        tree: &str,
        history: &History,
        notes: &mut Vec<String>,
    ) -> Result<String> {
        let has_tree =
            |commit: &str| Result::Ok(local.resolve(&format!("{commit}^{{tree}}"))?.as_deref() == Some(tree));
        let last = local.resolve(&format!("{PULLED_REF_PREFIX}{}", self.branch))?;
        let pushed = self.pushed_part(local, last.as_ref())?;
        let parents = self.parents(local, &history.heads, &pushed)?;
        let only_joins = !pushed.is_empty()
            && history.folded.is_empty()
            && history.heads.first().map_or(Ok(false), |head| has_tree(head))?;
        let describe = |earlier_pull: Option<&String>| match earlier_pull {
            _ if only_joins => format!("{JOIN_MESSAGE}\n\n{}\n", self.trailer()),
            _ => self.full_message(history, earlier_pull.filter(|_| pushed.is_empty())),
        };
        let message = describe(parents.iter().find(|parent| !history.heads.contains(parent)));
        if let [parent] = &parents[..]
            && has_tree(parent)?
        {
            let earlier_pull = self.pulled_parents(local, parent)?.pop();
            if self.should_reword(local, parent, &describe(earlier_pull.as_ref()))? {
                notes.push(format!("The commit keeps its old message, because {} is checked out or merged. To get the new message, switch to a branch without that commit and pull again.", self.branch));
            }
            return Ok(parent.clone());
        }
        if let Some(last) = last
            && has_tree(&last)?
            && local.query("rev-parse").args([format!("{last}^@")]).run_to_string()?.lines().eq(&parents)
            && !self.should_reword(local, &last, &message)?
        {
            return Ok(last);
        }
        let mut git = local.git("commit-tree --no-gpg-sign").with_user_config();
        if ["var GIT_AUTHOR_IDENT", "var GIT_COMMITTER_IDENT"]
            .iter()
            .any(|arguments| local.query(arguments).with_user_config().run().is_err())
        {
            git =
                git.with_config("user.name", "Stratavore").with_config("user.email", "stratavore@localhost");
        }
        let git = git.args(parents.iter().flat_map(|parent| ["-p", parent])).args([tree]);
        Ok(lossy_string(git.run_with_input(message.as_bytes())?.trim_ascii_end()))
    }

    /// Whether the last pulled commit has another message, and is still the tip of its branch.
    fn should_reword(&self, local: &Repository, last: &str, message: &str) -> Result<bool> {
        let is_tip = local.resolve(&format!("refs/heads/{}", self.branch))?.as_deref() == Some(last);
        let commit = lossy_string(&local.git("cat-file commit").args([last]).run()?);
        let old = commit.split_once("\n\n").map_or("", |(_, old)| old);
        Ok(is_tip && old != message && old.trim_end().ends_with(&self.trailer()))
    }

    /// `earlier_pull` is a parent that already has a part of the work which the message describes.
    fn full_message(&self, history: &History, earlier_pull: Option<&String>) -> String {
        let text = self
            .further_worktree
            .map_or_else(|| self.message.trim_end(), |_| "Save the uncommitted work of a worktree");
        let is_trailer = |line: &str| line.split_once(": ").is_some_and(|(key, _)| !key.contains(' '));
        // Git finds trailers, such as Signed-off-by, only in the last paragraph.
        let (body, trailers) =
            text.rsplit_once("\n\n").filter(|(_, last)| last.lines().all(is_trailer)).unwrap_or((text, ""));
        let sequel =
            earlier_pull.map(|commit| format!("\n\nThe first part of this work is in {commit:.12}."));
        let mut folded = String::new();
        if !history.folded.is_empty() {
            folded = format!("\n\nThis includes the session's commits:\n- {}", history.folded.join("\n- "));
        }
        let trailers = format!("{trailers}\n{}", self.trailer());
        format!("{body}{folded}{}\n\n{}\n", sequel.unwrap_or_default(), trailers.trim_start())
    }

    /// It has no character with a meaning in a pattern.
    fn trailer(&self) -> String {
        let worktree =
            self.further_worktree.map(|name| name.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
        format!(
            "{PULLED_TRAILER}{}{}",
            self.session,
            worktree.map(|name| format!(" {name}")).unwrap_or_default()
        )
    }

    fn trailer_filter(&self) -> String {
        format!("--grep=^{}$", self.trailer())
    }

    /// The parents of `commit` that earlier pulls have made.
    pub(super) fn pulled_parents(&self, local: &Repository, commit: &str) -> Result<Vec<String>> {
        let git = local.git("rev-list --no-walk").args([self.trailer_filter()]);
        let parents = local.query("rev-parse").args([format!("{commit}^@")]).run_to_string()?;
        if parents.is_empty() {
            return Ok(Vec::new());
        }
        Ok(git.args(parents.lines()).run_to_string()?.lines().map(String::from).collect())
    }

    /// The commits of the branch that the person has pushed and the session has merged, with the `last` pull if there are any. Whatever
    /// has become of them in the session, they stay in the history, so the branch moves forward.
    fn pushed_part(&self, local: &Repository, last: Option<&String>) -> Result<Vec<String>> {
        let merged = self.find_repository(b"").into_iter().flat_map(|(_, state)| merged_tips(state));
        let merged = Vec::from_iter(merged);
        if merged.is_empty() {
            return Ok(Vec::new());
        }
        let branch = format!("refs/heads/{}", self.branch);
        // Git fails if it lacks either.
        let is_in_branch =
            |id: &&String| local.git("merge-base --is-ancestor").args([*id, &branch]).run().is_ok();
        let mut kept = Vec::from_iter(merged.into_iter().filter(is_in_branch).cloned());
        if !kept.is_empty() && !self.earlier_tips(local)?.is_empty() {
            kept.extend(last.filter(is_in_branch).cloned());
        }
        Ok(kept)
    }

    /// An earlier pull that the person has made their own stays in the history. Beside it, the same work would conflict with itself.
    fn parents(&self, local: &Repository, heads: &[String], pushed: &[String]) -> Result<Vec<String>> {
        let (tips, mut parents) = (self.earlier_tips(local)?, [heads, pushed].concat());
        if tips.is_empty() {
            return independent_commits(local, parents);
        }
        let own = OwnTips::read(local)?;
        for tip in &tips {
            parents.extend(self.newest_kept(local, &own, heads, tip)?);
        }
        independent_commits(local, parents)
    }

    /// The newest pulled commit up to `tip` that is in the person's own history.
    fn newest_kept(
        &self,
        local: &Repository,
        own: &OwnTips,
        heads: &[String],
        tip: &str,
    ) -> Result<Option<String>> {
        let beyond_head = |arguments: &str, filter: Option<String>| {
            local
                .git(arguments)
                .args(filter)
                .args([tip])
                .args(heads.iter().map(|head| format!("^{head}")))
                .run_to_string()
        };
        // Other commits are of a further branch, or the session has left them. Merging a descendant would undo their work.
        if !beyond_head("rev-list -1 --invert-grep", Some(self.trailer_filter()))?.is_empty() {
            return Ok(None);
        }
        for pulled in beyond_head("rev-list --topo-order", None)?.lines() {
            if !own.lack(local, pulled, None)? {
                return Ok(Some(pulled.into()));
            }
        }
        Ok(None)
    }
}
