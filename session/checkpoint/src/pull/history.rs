//! Decides which of the session's commits a pulled branch has, and copies them into the person's repository.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;

use super::Pull;
use super::other_work::OwnTips;
use crate::as_committed::is_known_to_encrypt;
use crate::delivery::{Cause, Delivery, Refusal, Route};
use crate::error::{Error, Result, WithPath};
use crate::git::{is_object_id, join_terminated, lossy_string, printable_tail};
use crate::repository::Repository;
use crate::restore::{copy_lfs, repository_objects};
use crate::state::RepositoryState;
use crate::{ReachableObjects, config};

/// What the commit at the tip of a pulled branch builds on.
#[derive(Default)]
pub(super) struct History {
    /// The session's HEAD, or the commits that its own commits build on if they are folded.
    pub(super) heads: Vec<String>,
    /// The subjects of the folded commits, oldest first.
    pub(super) folded: Vec<String>,
    pub(super) refusals: Vec<Refusal>,
}

/// The first of the refusals of commits that keeps its commit out of `local`.
fn find_bar<'r>(local: &Repository, refusals: &'r [Refusal]) -> Result<Option<&'r Refusal>> {
    if refusals.is_empty() {
        return Ok(None);
    }
    let config = config::read(local.query("config").with_user_config())?;
    Ok(refusals.iter().find(|refusal| match &refusal.cause {
        // Without the filter, the person's own commit would be the same.
        Cause::NeedsFilter { filter } => {
            is_known_to_encrypt(filter) || config::has_clean_filter(&config, filter)
        }
        _ => refusal.needs_folding() || refusal.blocks(Route::Pull),
    }))
}

impl Pull<'_> {
    /// Copies the history of the repository at `position` in the manifest into `local`. If one of the session's own commits must not
    /// be delivered, none of them is copied.
    pub(super) fn copy_history(
        &self,
        local: &Repository,
        position: usize,
        state: &RepositoryState,
        delivery: &Delivery,
        notes: &mut Vec<String>,
    ) -> Result<History> {
        if state.lfs {
            copy_lfs(self.store, self.checkpoint, position, local)?;
        }
        let Some(head) = &state.head else {
            return Ok(History {
                refusals: self.work.file_refusals(&state.prefix.0, delivery, &[])?,
                ..History::default()
            });
        };
        if state.format != local.format {
            return Err(Error::ObjectFormatMismatch { format: state.format.name() });
        }
        let bases = self.find_bases(local, state, head)?;
        let known = self.known_commits(state, &bases);
        let of_commits = self.work.commit_refusals(&state.prefix.0, head, &known)?;
        let mut refusals = self.work.file_refusals(&state.prefix.0, delivery, &known)?;
        refusals.extend(of_commits.iter().cloned());
        let Some(cause) = find_bar(local, &of_commits)? else {
            self.copy_commits(local, position, state, head)?;
            return Ok(History { heads: vec![head.clone()], folded: Vec::new(), refusals });
        };
        notes.push(format!(
            "The session's commits are folded into one, because {} must not reach your repository as they have it.",
            printable_tail(&cause.path, 80)
        ));
        for base in &bases {
            self.copy_commits(local, position, state, base)?;
        }
        let log = self.store.git("rev-list --reverse --no-merges --no-commit-header --format=%s");
        let subjects = self.store.walk(log, &reach_of(local, state, head), &bases)?;
        let folded = lossy_string(&subjects).lines().map(String::from).collect();
        Ok(History { heads: independent_commits(local, bases)?, folded, refusals })
    }

    /// Copies a further branch of the session, unless one of its commits must not be delivered. Then it returns the cause.
    pub(super) fn copy_branch(
        &self,
        local: &Repository,
        position: usize,
        state: &RepositoryState,
        tip: &str,
    ) -> Result<Option<Refusal>> {
        let bases = self.find_bases(local, state, tip)?;
        let refusals = self.work.commit_refusals(&state.prefix.0, tip, &self.known_commits(state, &bases))?;
        let cause = find_bar(local, &refusals)?.cloned();
        if cause.is_none() {
            self.copy_commits(local, position, state, tip)?;
        }
        Ok(cause)
    }

    /// The same repository when the session began. A linked worktree began as the repository that it belongs to.
    fn state_at_start(&self, state: &RepositoryState) -> Option<&RepositoryState> {
        let prefix = state.link.as_ref().map_or(&state.prefix, |link| &link.main);
        self.root?.manifest.repositories.iter().find(|other| other.prefix == *prefix)
    }

    /// The commits of other people, for the guards. The first is the base.
    fn known_commits<'s>(&'s self, state: &RepositoryState, bases: &'s [String]) -> Vec<&'s str> {
        let start = self.state_at_start(state).and_then(|state| state.head.as_ref());
        let mut known = Vec::from_iter(start.into_iter().chain(bases).map(String::as_str));
        known.dedup();
        known
    }

    /// The newest commits up to `tip` that are not the session's own: it began with them, fetched them, or the person has them.
    fn find_bases(&self, local: &Repository, state: &RepositoryState, tip: &str) -> Result<Vec<String>> {
        if state.format != self.store.format || local.format != self.store.format {
            return Ok(Vec::new());
        }
        self.store.add_alternate(&local.objects_dir())?;
        let mut known = Vec::from_iter(OwnTips::read(local)?.0);
        known.extend(self.checkpoint.line.base.as_ref().map(|base| base.commit.clone()));
        if let Some(start) = self.state_at_start(state) {
            known.extend(start.head.iter().chain(start.refs.values()).cloned());
        }
        let fetched = state.refs.iter().filter(|(name, _)| name.0.starts_with(b"refs/remotes/"));
        known.extend(fetched.map(|(_, id)| id.clone()));
        known.retain(|id| is_object_id(id));

        let list = self.store.git("rev-list --topo-order --boundary");
        let commits = lossy_string(&self.store.walk(list, &reach_of(local, state, tip), &known)?);
        if commits.is_empty() {
            return Ok(vec![tip.into()]);
        }
        Ok(commits.lines().filter_map(|line| line.strip_prefix('-')).map(String::from).collect())
    }

    /// Copies `tip` and its history into `local`.
    fn copy_commits(
        &self,
        local: &Repository,
        position: usize,
        state: &RepositoryState,
        tip: &str,
    ) -> Result<()> {
        let (store, local_objects) =
            (repository_objects(self.store, self.checkpoint, position, state)?, local.objects_dir());
        store.add_alternate(&local_objects)?;
        let local_tips = local.query("for-each-ref --format=%(objectname)").run_to_string()?;
        let local_tips: Vec<_> = local_tips.lines().map(str::to_owned).collect();
        // `reach.shallow` lists the commits at which the session's history is cut off, if its repository is a shallow clone.
        let already_local = store.existing_ids(&state.reach.shallow, Some(&local_objects))?;
        let mut shallow = local.shallow_commits();
        let new_shallow = state.reach.shallow.iter().filter(|id| !already_local.contains(*id));
        shallow.extend(new_shallow.clone().cloned());
        // Copy all objects that are reachable from `tip`, except those that the user's refs already reach.
        let reach = ReachableObjects {
            tips: vec![tip.into()],
            shallow,
            partial: state.reach.partial && local.is_partial_clone(),
        };
        store.export_pack(&reach, &local_tips, &local_objects)?;
        let copied_shallow = store.existing_ids(new_shallow, Some(&local_objects))?;
        if !copied_shallow.is_empty() {
            // These commits were copied without their parents, so mark them as shallow. Otherwise git would look for the parents
            // and report the repository as broken.
            let file = local.common_dir.join("shallow");
            let opened = fs::File::options().create(true).append(true).open(&file);
            opened
                .and_then(|mut file| file.write_all(&join_terminated(copied_shallow, b'\n')))
                .with_path(&file)?;
        }
        Ok(())
    }
}

/// Drops each commit that is an ancestor of another one, and keeps the order.
pub(super) fn independent_commits(local: &Repository, mut commits: Vec<String>) -> Result<Vec<String>> {
    if commits.len() > 1 {
        let newest = local.git("merge-base --independent").args(&commits).run_to_string()?;
        let mut newest = BTreeSet::from_iter(newest.lines());
        commits.retain(|commit| newest.remove(commit.as_str()));
    }
    Ok(commits)
}

/// The commits up to `tip`, as far back as both repositories have them.
fn reach_of(local: &Repository, state: &RepositoryState, tip: &str) -> ReachableObjects {
    let mut shallow = local.shallow_commits();
    shallow.extend(state.reach.shallow.iter().cloned());
    ReachableObjects { tips: vec![tip.into()], shallow, partial: false }
}
