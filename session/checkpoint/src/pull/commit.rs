//! Makes the commit at the tip of a pulled branch.

use super::other_work::OwnTips;
use super::{PULLED_REF_PREFIX, Pull};
use crate::error::Result;
use crate::git::{join_terminated, lossy_string};
use crate::repository::Repository;

/// With the session's id, it tells the commits that pulls have made from the session's own.
const PULLED_TRAILER: &str = "Stratavore-Pulled: ";

impl Pull<'_> {
    /// Returns a commit with this tree that descends from `head`, the session's newest commit. It is a new one only if neither its
    /// parent nor the last pulled commit will do.
    pub(super) fn commit_tree(&self, local: &Repository, tree: &str, head: Option<String>) -> Result<String> {
        let has_tree =
            |commit: &str| Result::Ok(local.resolve(&format!("{commit}^{{tree}}"))?.as_deref() == Some(tree));
        let last = local.resolve(&format!("{PULLED_REF_PREFIX}{}", self.branch))?;
        let parents = self.parents(local, head, last.as_deref())?;
        if let [parent] = &parents[..]
            && has_tree(parent)?
        {
            return Ok(parent.clone());
        }
        if let Some(last) = last
            && has_tree(&last)?
            && local.query("rev-parse").args([format!("{last}^@")]).run_to_string()?.lines().eq(&parents)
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
        let message = join_terminated([self.message.trim_end(), "", &self.trailer()], b'\n');
        Ok(lossy_string(git.run_with_input(&message)?.trim_ascii_end()))
    }

    fn trailer(&self) -> String {
        format!("{PULLED_TRAILER}{}", self.session)
    }

    /// An earlier pull that the person has merged or pushed stays in the history. Beside it, the same work would conflict with itself.
    fn parents(&self, local: &Repository, head: Option<String>, last: Option<&str>) -> Result<Vec<String>> {
        let Some(last) = last else { return Ok(Vec::from_iter(head)) };
        let beyond_head = |arguments: &str, filter: Option<String>| {
            let excluded = head.iter().map(|head| format!("^{head}"));
            local.git(arguments).args(filter).args([last]).args(excluded).run_to_string()
        };
        // Other commits are another session's, or the session has left them. Merging a descendant would undo their work.
        let others = beyond_head("rev-list -1 --invert-grep", Some(format!("--grep=^{}$", self.trailer())))?;
        if !others.is_empty() {
            return Ok(Vec::from_iter(head));
        }
        let own = OwnTips::read(local)?;
        for pulled in beyond_head("rev-list --topo-order", None)?.lines() {
            if !own.lack(local, pulled, None)? {
                let is_new = |head: &String| local.git("rev-list -1").args([head, "--not", pulled]).run();
                let has_new_commits =
                    head.as_ref().map(is_new).transpose()?.is_some_and(|new| !new.is_empty());
                return Ok(head.filter(|_| has_new_commits).into_iter().chain([pulled.into()]).collect());
            }
        }
        Ok(Vec::from_iter(head))
    }
}
