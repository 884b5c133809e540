//! Sets a pulled branch, and remembers whose it is.

use std::collections::BTreeSet;

use super::{PULLED_REF_PREFIX, Pull, checkout};
use crate::error::{Error, Result};
use crate::repository::Repository;

/// `SESSION/BRANCH` below this says that the branch was pulled from that session.
pub(super) const OWNER_REF_PREFIX: &str = "refs/stratavore/pulled-from/";

/// Why a branch to which the person has added commits cannot be set.
pub const HAS_OWN_COMMITS: &str = "it has commits that did not come from the session";

/// Each pulled branch, after the id of its session.
pub(super) fn owners(local: &Repository) -> Result<Vec<(String, String)>> {
    let refs =
        local.query("for-each-ref --format=%(refname:lstrip=3)").args([OWNER_REF_PREFIX]).run_to_string()?;
    let pairs = refs.lines().filter_map(|line| line.split_once('/'));
    Ok(pairs.map(|(session, branch)| (session.into(), branch.into())).collect())
}

/// Git cannot have the branch `a/b` beside a branch `a`. Then this returns `a-b`.
pub(super) fn possible_name(local: &Repository, wanted: &str, notes: &mut Vec<String>) -> Result<String> {
    for (slash, _) in wanted.match_indices('/') {
        let other = &wanted[..slash];
        if local.resolve(&format!("refs/heads/{other}"))?.is_some() {
            let name = wanted.replace('/', "-");
            notes.push(format!(
                "Git cannot have {wanted} beside your branch {other}, so the branch is called {name}."
            ));
            return Ok(name);
        }
    }
    Ok(wanted.into())
}

impl Pull<'_> {
    /// The commits to which pulls of this session have last set their branches, whatever their names.
    pub(super) fn earlier_tips(&self, local: &Repository) -> Result<BTreeSet<String>> {
        let of_session = format!("{OWNER_REF_PREFIX}{}/", self.session);
        let tips = local.query("for-each-ref --format=%(objectname)").args([of_session]).run_to_string()?;
        Ok(tips.lines().map(String::from).collect())
    }

    /// The name under which this session has been pulled in place of `wanted`, or else `wanted`.
    pub(super) fn known_name(&self, local: &Repository, wanted: &str) -> Result<String> {
        let is_variant = |branch: &str| {
            branch == wanted
                || branch
                    .rsplit_once('.')
                    .is_some_and(|(stem, number)| stem == wanted && number.parse::<u32>().is_ok())
        };
        let known = owners(local)?
            .into_iter()
            .find(|(session, branch)| session == self.session && is_variant(branch));
        Ok(known.map_or_else(|| wanted.into(), |(_, branch)| branch))
    }

    /// The first of `BRANCH`, `BRANCH.2` and so on that is not another session's.
    pub(super) fn free_name(&self, local: &Repository, commit: &str) -> Result<String> {
        let mut name = self.known_name(local, self.branch)?;
        let mut number = 1;
        while self.is_taken(local, &name, commit)? {
            number += 1;
            name = format!("{}.{number}", self.branch);
        }
        Ok(name)
    }

    fn is_taken(&self, local: &Repository, branch: &str, commit: &str) -> Result<bool> {
        let Some(pulled) = local.resolve(&format!("{PULLED_REF_PREFIX}{branch}"))? else { return Ok(false) };
        if local.resolve(&format!("refs/heads/{branch}"))?.is_none() {
            return Ok(false);
        }
        Ok(match owners(local)?.iter().find(|(_, owned)| owned == branch) {
            Some((session, _)) => session != self.session,
            // Earlier releases recorded no session, so their branch may move only if it loses nothing.
            None => !local.git("rev-list -1").args([&pulled, "--not", commit]).run()?.is_empty(),
        })
    }

    /// Returns a note if it has moved a branch that is checked out, or that no pull had made.
    pub(super) fn set_branch(&self, local: &Repository, commit: &str) -> Result<Option<String>> {
        let name = local.branch_ref(self.branch)?;
        let pulled_ref = format!("{PULLED_REF_PREFIX}{}", self.branch);
        let refuse = |why| Err(Error::CannotSetBranch { branch: self.branch.into(), why });
        let mut note = None;
        let mut updates = match local.resolve(&name)? {
            None => format!("create {name} {commit}\n"),
            Some(current) if current == commit => {
                // After a push, the session has come to where the branch is.
                if !owners(local)?.contains(&(self.session.into(), self.branch.into())) {
                    return Ok(None);
                }
                String::new()
            }
            Some(_) if self.is_taken(local, self.branch, commit)? => {
                return refuse("an earlier pull has put other work there");
            }
            Some(current) if checkout::advance(local, self.branch, commit)? => {
                note = Some(format!(
                    "{} is checked out, so its files have moved forward too, from {current:.12}.",
                    self.branch
                ));
                String::new()
            }
            Some(current) => {
                let last_pulled = local.resolve(&pulled_ref)?;
                note = last_pulled.is_none().then(|| {
                    format!("Your branch {} existed, and has moved forward from {current:.12}.", self.branch)
                });
                if !local
                    .git("rev-list -1")
                    .args([&current, "--not", commit])
                    .args(last_pulled)
                    .run()?
                    .is_empty()
                {
                    return refuse(HAS_OWN_COMMITS);
                }
                format!("update {name} {commit} {current}\n")
            }
        };
        for (session, branch) in owners(local)? {
            if branch == self.branch && session != self.session {
                updates += &format!("delete {OWNER_REF_PREFIX}{session}/{branch}\n");
            }
        }
        updates += &format!("update {pulled_ref} {commit}\n");
        updates += &format!("update {OWNER_REF_PREFIX}{}/{} {commit}\n", self.session, self.branch);
        let git = local.git("update-ref --stdin -m").args(["stratavore pull"]).with_user_config();
        git.run_with_input(updates.as_bytes()).map(|_| note)
    }
}
