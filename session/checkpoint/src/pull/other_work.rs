//! The work that a session has done elsewhere than at its HEAD: in linked worktrees and on other branches.

use std::collections::BTreeSet;

use super::{PULLED_REF_PREFIX, Pull, is_bookkeeping, name_first};
use crate::PulledBranch;
use crate::error::{Error, Result};
use crate::git::{is_object_id, join_terminated, lossy_string, printable_tail};
use crate::repository::Repository;
use crate::state::{RepositoryState, STASH_REF};

/// More are named instead of pulled.
const BRANCHES_MAX: usize = 20;

/// The commits at which the person's own refs point. A pulled branch is theirs once they have checked it out or moved it.
pub(super) struct OwnTips(pub(super) BTreeSet<String>);

impl OwnTips {
    pub(super) fn read(local: &Repository) -> Result<Self> {
        let text = local
            .query("for-each-ref --format=%(objectname):%(refname):%(if)%(worktreepath)%(then)out%(end)")
            .run_to_string()?;
        let refs = || {
            text.lines().filter_map(|line| {
                let mut fields = line.split(':');
                Some((fields.next()?, fields.next()?, fields.next() == Some("out")))
            })
        };
        let pulled: BTreeSet<_> =
            refs().filter_map(|(id, name, _)| Some((id, name.strip_prefix(PULLED_REF_PREFIX)?))).collect();
        let is_own = |&(id, name, is_checked_out): &(&str, &str, bool)| {
            let is_as_pulled =
                name.strip_prefix("refs/heads/").is_some_and(|branch| pulled.contains(&(id, branch)));
            !is_bookkeeping(name.as_bytes()) && (is_checked_out || !is_as_pulled)
        };
        Ok(Self(refs().filter(is_own).map(|(id, ..)| id.to_owned()).collect()))
    }

    /// Whether `commit` is neither in the person's own history nor in that of `also`.
    pub(super) fn lack(&self, local: &Repository, commit: &str, also: Option<&String>) -> Result<bool> {
        let input = self.0.iter().chain(also).map(|id| format!("^{id}")).chain([commit.into()]);
        Ok(!local.git("rev-list -1 --stdin").run_with_input(&join_terminated(input, b'\n'))?.is_empty())
    }
}

impl Pull<'_> {
    /// Adds a note for each worktree of a nested repository: its files are in no commit, and it gets no branch.
    pub(super) fn name_inner_worktrees(&self, notes: &mut Vec<String>) {
        let of_inner = self
            .work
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

    /// The linked worktrees of the top repository, with their names.
    fn worktrees(&self) -> impl Iterator<Item = (&RepositoryState, String)> {
        self.work.manifest.repositories.iter().filter(|_| self.checkpoint.line.within.is_none()).filter_map(
            |state| {
                let link = state.link.as_ref().filter(|link| link.main.0.is_empty())?;
                Some((state, lossy_string(&link.name.0)))
            },
        )
    }

    /// The prefix of the worktree that has the work, which is empty for the top.
    pub(super) fn find_work(&self, local: &Repository) -> Result<Vec<u8>> {
        if self.checkpoint.line.location.is_some() || self.worktrees().next().is_none() {
            let recorded = self.checkpoint.worktree().filter(|_| self.checkpoint.line.within.is_none());
            return Ok(self.work.manifest.worktree_of(recorded.unwrap_or_default().as_bytes()).into());
        }
        // Earlier releases recorded no location. They pulled a worktree if nothing else had new files.
        let own = OwnTips::read(local)?;
        let mut places = Vec::new();
        for prefix in self.worktrees().map(|(state, _)| &state.prefix.0[..]).chain([&b""[..]]) {
            if own.lack(local, &self.create_commit(local, prefix, &mut Vec::new())?, None)? {
                places.push(prefix);
            }
        }
        Ok(if let [only] = places[..] { only.into() } else { Vec::new() })
    }

    /// Whether the session has left a ref as it came: with its files, or by a pull into the directory that it works in.
    fn is_unchanged(&self, local: &Repository, name: &[u8], id: &String) -> Result<bool> {
        Ok(self.at_start().is_some_and(|state| state.refs.get(name) == Some(id))
            || (name.starts_with(b"refs/") && local.resolve(&lossy_string(name))?.as_ref() == Some(id)))
    }

    /// Sets `BRANCH-NAME` for each branch, and each worktree but the one at `place`, in which the session has work that `local` lacks.
    pub(super) fn set_other_branches(
        &self,
        local: &Repository,
        place: &[u8],
        pulled: &mut PulledBranch,
    ) -> Result<()> {
        let Some((position, main)) =
            self.find_repository(b"").filter(|_| self.checkpoint.line.within.is_none())
        else {
            return Ok(());
        };
        let own = OwnTips::read(local)?;
        let mut work = Vec::new();
        for (state, name) in self.worktrees() {
            if state.prefix.0 == place {
                pulled.notes.push(format!("The work was done in the session's worktree {name}."));
                continue;
            }
            let branch = format!("{}-{name}", self.branch);
            let further = Pull { branch: &branch, further_worktree: Some(&name), ..*self };
            let commit = further.create_commit(local, &state.prefix.0, &mut pulled.notes)?;
            if own.lack(local, &commit, Some(&pulled.commit))? {
                work.push(("worktree", name, commit));
            }
        }
        for what in self.checkpoint.line.location.iter().flat_map(|location| &location.elsewhere) {
            pulled.notes.push(format!("{} lacks {}.", self.branch, printable_tail(what.as_bytes(), 200)));
        }

        let checked_out: Vec<_> = self
            .worktrees()
            .map(|(state, _)| state)
            .chain([main])
            .filter_map(|state| state.symbolic.get(&b"HEAD"[..]))
            .collect();
        let mut left = Vec::new();
        for (name, id) in main
            .refs
            .iter()
            .filter(|(name, id)| is_object_id(id) && !own.0.contains(*id) && !checked_out.contains(name))
        {
            if name.0.starts_with(b"refs/remotes/") || self.is_unchanged(local, &name.0, id)? {
                continue;
            }
            if let Some(branch) = name.0.strip_prefix(b"refs/heads/").map(lossy_string) {
                match (work.len() < BRANCHES_MAX).then(|| self.copy_branch(local, position, main, id)) {
                    None | Some(Err(_)) => left.push(format!("the branch {branch}")),
                    Some(Ok(Some(refusal))) => {
                        let path = printable_tail(&refusal.path, 80);
                        left.insert(0, format!("the branch {branch} (its {path} must not be committed so)"));
                    }
                    Some(Ok(None)) if own.lack(local, id, Some(&pulled.commit))? => {
                        work.push(("branch", branch, id.clone()));
                    }
                    Some(Ok(None)) => {}
                }
            } else if let Some(tag) = name.0.strip_prefix(b"refs/tags/") {
                left.push(format!("the tag {}", lossy_string(tag)));
            } else if name.0 == STASH_REF {
                left.insert(0, "the stash".into());
            }
        }

        let has_work_aside = !work.is_empty() || !left.is_empty();
        for (what, name, commit) in work {
            self.set_other_branch(local, what, &name, &commit, pulled)?;
        }
        if !left.is_empty() {
            pulled.notes.push(format!(
                "Not pulled: {}. `--into DIR` fetches the whole repository.",
                name_first(&left, 5)
            ));
        }
        if has_work_aside && own.lack(local, &pulled.commit, None)? {
            let head = self.find_repository(place).and_then(|(_, state)| state.head.as_ref());
            pulled.notes.extend(self.warn_of_removal(local, head, &pulled.commit)?);
        }
        Ok(())
    }

    fn set_other_branch(
        &self,
        local: &Repository,
        what: &str,
        name: &str,
        commit: &str,
        pulled: &mut PulledBranch,
    ) -> Result<()> {
        let mut wanted = format!("{}-{name}", self.branch);
        wanted += if pulled.others.contains(&self.known_name(local, &wanted)?) { "-branch" } else { "" };
        let branch = Pull { branch: &wanted, ..*self }.free_name(local, commit)?;
        match (Pull { branch: &branch, ..*self }).set_branch(local, commit) {
            Ok(moved) => {
                pulled.notes.extend(moved);
                pulled.notes.push(format!("The session's {what} {name} is in the branch {branch}."));
                pulled.others.push(branch);
            }
            Err(
                error @ (Error::CannotSetBranch { .. } | Error::BranchCheckedOut { .. } | Error::Git { .. }),
            ) => pulled.notes.push(format!("The session's {what} {name} is not pulled: {error}")),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
