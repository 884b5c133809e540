//! The work that a session has done elsewhere than at its HEAD: in linked worktrees and on other branches.

use std::collections::BTreeSet;

use super::{PULLED_REF_PREFIX, Pull};
use crate::PulledBranch;
use crate::error::{Error, Result};
use crate::git::{is_object_id, join_terminated, lossy_string, printable_tail};
use crate::repository::Repository;
use crate::state::{RepositoryState, STASH_REF};

/// More are named instead of pulled.
const BRANCHES_MAX: usize = 20;

/// The commits at which the person's own refs point: all but those that pulls have set.
struct OwnTips(BTreeSet<String>);

impl OwnTips {
    fn read(local: &Repository) -> Result<Self> {
        let text = local.query("for-each-ref --format=%(objectname):%(refname)").run_to_string()?;
        let refs = || text.lines().filter_map(|line| line.split_once(':'));
        let pulled: BTreeSet<_> =
            refs().filter_map(|(_, name)| name.strip_prefix(PULLED_REF_PREFIX)).collect();
        let is_own = |name: &str| {
            !name.starts_with(PULLED_REF_PREFIX)
                && !name.strip_prefix("refs/heads/").is_some_and(|branch| pulled.contains(branch))
        };
        Ok(Self(refs().filter(|(_, name)| is_own(name)).map(|(id, _)| id.to_owned()).collect()))
    }

    /// Whether `commit` is neither in the person's own history nor in that of `also`.
    fn lack(&self, local: &Repository, commit: &str, also: Option<&String>) -> Result<bool> {
        let input = self.0.iter().chain(also).map(|id| format!("^{id}")).chain([commit.into()]);
        Ok(!local.git("rev-list -1 --stdin").run_with_input(&join_terminated(input, b'\n'))?.is_empty())
    }
}

impl Pull<'_> {
    /// Adds a note for each worktree of a nested repository: its files are in no commit, and it gets no branch.
    pub(super) fn name_inner_worktrees(&self, notes: &mut Vec<String>) {
        let of_inner = self
            .manifest
            .repositories
            .iter()
            .filter(|state| state.link.as_ref().is_some_and(|link| !link.main.0.is_empty()));
        notes.extend(of_inner.map(|state| {
            format!(
                "Not pulled: {}, a worktree of a nested repository. `--into DIR` fetches it.",
                printable_tail(&state.prefix.0, 80)
            )
        }));
    }

    /// Sets the branch to `pulled.commit`, and `BRANCH-NAME` for each worktree and branch that has work which `local` lacks. If all
    /// new files are in one worktree, as with `claude -w`, the branch itself gets them.
    pub(super) fn set_branches(&self, local: &Repository, pulled: &mut PulledBranch) -> Result<()> {
        let Some((position, main)) =
            self.find_repository(b"").filter(|_| self.checkpoint.line.within.is_none())
        else {
            return self.set_branch(local, &pulled.commit);
        };
        let own = OwnTips::read(local)?;
        let worktrees: Vec<_> = self
            .manifest
            .repositories
            .iter()
            .filter_map(|state| Some((state, state.link.as_ref().filter(|link| link.main.0.is_empty())?)))
            .collect();

        let mut work = Vec::new();
        for (state, link) in &worktrees {
            let name = lossy_string(&link.name.0);
            let branch = format!("{}-{name}", self.branch);
            let commit =
                Pull { branch: &branch, ..*self }.create_commit(local, &state.prefix.0, &mut pulled.notes)?;
            if own.lack(local, &commit, Some(&pulled.commit))? {
                work.push(("worktree", name, commit, *state));
            }
        }
        if work.len() == 1
            && !own.lack(local, &pulled.commit, None)?
            && let Some((_, name, _, state)) = work.pop()
        {
            pulled.commit = self.create_commit(local, &state.prefix.0, &mut Vec::new())?;
            pulled.notes.push(format!("The work was done in the session's worktree {name}."));
        }
        self.set_branch(local, &pulled.commit)?;

        let checked_out: Vec<_> = worktrees
            .iter()
            .map(|(state, _)| *state)
            .chain([main])
            .filter_map(|state| state.symbolic.get(&b"HEAD"[..]))
            .collect();
        let mut left = Vec::new();
        for (name, id) in main
            .refs
            .iter()
            .filter(|(name, id)| is_object_id(id) && !own.0.contains(*id) && !checked_out.contains(name))
        {
            if let Some(branch) = name.0.strip_prefix(b"refs/heads/").map(lossy_string) {
                let at_branch = RepositoryState { head: Some(id.clone()), lfs: false, ..main.clone() };
                if work.len() >= BRANCHES_MAX || self.copy_commits(local, position, &at_branch).is_err() {
                    left.push(format!("the branch {branch}"));
                } else if own.lack(local, id, Some(&pulled.commit))? {
                    work.push(("branch", branch, id.clone(), main));
                }
            } else if let Some(tag) = name.0.strip_prefix(b"refs/tags/") {
                left.push(format!("the tag {}", lossy_string(tag)));
            } else if name.0 == STASH_REF {
                left.insert(0, "the stash".into());
            }
        }

        for (what, name, commit, _) in work {
            let mut branch = format!("{}-{name}", self.branch);
            branch += if pulled.others.contains(&branch) { "-branch" } else { "" };
            match (Pull { branch: &branch, ..*self }).set_branch(local, &commit) {
                Ok(()) => {
                    pulled.notes.push(format!("The session's {what} {name} is in the branch {branch}."));
                    pulled.others.push(branch);
                }
                Err(error @ (Error::CannotSetBranch { .. } | Error::Git { .. })) => {
                    pulled.notes.push(format!("The session's {what} {name} is not pulled: {error}"))
                }
                Err(error) => return Err(error),
            }
        }
        if !left.is_empty() {
            let more = if left.len() > 5 { format!(" and {} more", left.len() - 5) } else { String::new() };
            left.truncate(5);
            pulled.notes.push(format!(
                "Not pulled: {}{more}. `--into DIR` fetches the whole repository.",
                printable_tail(left.join(", ").as_bytes(), 400)
            ));
        }
        Ok(())
    }
}
