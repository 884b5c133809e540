//! The host agent's part in a run that plans: it stores none of the model's edits, discards those that the entry point could not, and
//! keeps a person's commands apart from them. See [`super::work::planning`].

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use stratavore_journal::{CheckpointReason, Record};
use tracing::warn;

use super::journal::redact;
use super::owner::Access;
use super::work::planning::{PERSON_LOCK_FILE, Planning};
use super::{Error, Owner, SessionRun, run_blocking};
use crate::machine::disk::is_no_space;

/// A job, like the next three.
pub(super) fn has_planning_edits(tree: PathBuf, home: PathBuf) -> Result<bool, Error> {
    Ok(Planning::new(&tree, &home).has_edits()?)
}

pub(super) fn pause_planning(tree: PathBuf, home: PathBuf) -> Result<(), Error> {
    Ok(Planning::new(&tree, &home).pause()?)
}

pub(super) fn resume_planning(tree: PathBuf, home: PathBuf) -> Result<(), Error> {
    Ok(Planning::new(&tree, &home).resume()?)
}

pub(super) fn end_planning(tree: PathBuf, home: PathBuf) -> Result<Vec<String>, Error> {
    let planning = Planning::new(&tree, &home);
    match planning.end() {
        Ok(()) => {}
        Err(error) if is_no_space(&error) => return Err(error.into()),
        // The result says that files have changed.
        Err(error) => warn!(%error, "the edits of a run that planned cannot be discarded"),
    }
    Ok(planning.discarded())
}

impl SessionRun {
    /// Runs a job with the session's tree and home.
    pub(super) async fn in_tree<T: Send + 'static>(
        &self,
        job: fn(&Owner, PathBuf, PathBuf) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let dir = self.session_dir.clone();
        let tree = PathBuf::from(self.work_tree());
        run_blocking(move || job(&dir.owner, tree, dir.coding_agent_home())).await
    }

    /// Whether the tree may have edits that will be discarded. They must not be stored, because the host can be lost before that.
    pub(super) async fn may_have_planning_edits(&self, reason: CheckpointReason) -> bool {
        if !self.plan.work.is_planning || !self.plan.work.owns_tree || reason == CheckpointReason::End {
            return false;
        }
        // Within a turn, an edit can come while the files are read.
        reason == CheckpointReason::Work || self.in_tree(Owner::has_planning_edits).await.unwrap_or(true)
    }

    /// Call it before the last checkpoint of a run.
    pub(super) async fn discard_planning_edits(self: &Arc<Self>) -> Result<(), Error> {
        if !self.plan.work.is_planning {
            return Ok(());
        }
        let secrets = self.secrets();
        let edits = self.in_tree(Owner::end_planning).await?;
        let edits = Vec::from_iter(edits.into_iter().map(|edit| redact(&secrets, edit)));
        self.with_journal(move |_, journal| {
            journal.queue((journal.discarded != edits).then_some(Record::Discarded(edits)));
            journal.sync()
        })
        .await
    }

    /// Runs what a person has asked for in the tree. Nothing that changes meanwhile is discarded. A command can be what frees a full
    /// disk, so it runs after any error too.
    pub(crate) async fn as_person<T>(&self, command: impl Future<Output = T>) -> T {
        if self.plan.work.is_planning
            && let Err(error) = self.in_tree(Owner::pause_planning).await
        {
            warn!(%error, "the edits of a run that plans cannot be discarded");
        }
        // A later run can begin to plan while the command is open.
        let _lock = self.in_tree(lock_for_person).await;
        let outcome = command.await;
        if let Err(error) = self.in_tree(Owner::resume_planning).await {
            warn!(%error, "further edits of a run that plans will not be discarded");
        }
        outcome
    }
}

fn lock_for_person(owner: &Owner, _tree: PathBuf, home: PathBuf) -> Result<File, Error> {
    let lock = owner.open(&home.join(PERSON_LOCK_FILE), Access::Append)?;
    // The session can hold this lock too, so nothing waits for it.
    lock.try_lock_shared().map_err(std::io::Error::from)?;
    Ok(lock)
}
