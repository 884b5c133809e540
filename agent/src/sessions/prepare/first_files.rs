//! The part of a preparation that gives a tree what only its checkpoints know of the session's beginning.

use std::path::PathBuf;
use std::sync::Arc;

use stratavore_checkpoint::{Checkpoint, Vault};

use crate::sessions::{Error, SessionRun, run_blocking};

/// A job, like the next.
pub(in crate::sessions) fn note_plain_tree(
    vault: PathBuf,
    newest: Checkpoint,
    tree: PathBuf,
    home: PathBuf,
) -> Result<(), Error> {
    let noted = Vault::open(&vault).and_then(|vault| vault.note_plain_tree(&newest, &home));
    // A repository has its own notes.
    if tree.join(".git").is_dir() { Ok(()) } else { Ok(noted?) }
}

pub(in crate::sessions) fn commit_first_files(
    vault: PathBuf,
    first: Checkpoint,
    tree: PathBuf,
) -> Result<Option<String>, Error> {
    Ok(Vault::open(&vault)?.commit_first_files(&first, &tree)?)
}

impl SessionRun {
    /// The files on which a setup task makes its proofs.
    pub(super) async fn provide_first_checkpoint(self: &Arc<Self>) -> Result<Checkpoint, Error> {
        if self.plan.sandbox.is_none() || !self.plan.work.owns_tree {
            return Err(Error::Failed(
                "a setup needs a sandbox with its own copy of the files; next: stratavore doctor".into(),
            ));
        }
        let read = self.with_journal(|_, journal| {
            Ok((journal.first_checkpoint.clone(), journal.previous_run.is_some()))
        });
        let (first, has_run_before) = read.await?;
        let first = first.ok_or_else(|| {
            Error::Failed("the files are not stored, so no draft can be proved on them".into())
        })?;
        if has_run_before {
            Box::pin(self.import_checkpoint(first.clone())).await?;
        }
        Ok(first)
    }

    /// Call it once the tree has a checkpoint. Returns [`crate::sessions::work::Work::first_files`].
    pub(super) async fn provide_first_files(self: &Arc<Self>) -> Result<Option<String>, Error> {
        let plan = &self.plan;
        if !plan.work.owns_tree || plan.preview.is_some() || plan.helped_session().is_some() {
            return Ok(None);
        }
        let checkpoints = self.with_journal(|_, journal| {
            let newest = journal.newest_checkpoint.as_ref().map(|record| record.checkpoint.clone());
            Ok(journal.first_checkpoint.clone().zip(newest))
        });
        let Some((first, newest)) = checkpoints.await? else { return Ok(None) };
        let warn = |text: String| self.gateway.status_writer.write_line(&text);

        let (dir, tree) = (self.session_dir.clone(), plan.start.tree.clone());
        let note = move || dir.owner.note_plain_tree(dir.vault_dir(), newest, tree, dir.coding_agent_home());
        if let Err(error) = run_blocking(note).await {
            warn(format!("the setup's edits may count as the session's work: {error}"));
        }
        if !plan.work.may_try_first_files() {
            return Ok(None);
        }
        let (dir, tree, wanted) = (self.session_dir.clone(), plan.start.tree.clone(), first.clone());
        let commit = move || dir.owner.commit_first_files(dir.vault_dir(), wanted, tree);
        if let Ok(found) = run_blocking(commit.clone()).await {
            return Ok(found);
        }
        let found = match Box::pin(self.import_checkpoint(first)).await {
            Ok(()) => run_blocking(commit).await,
            Err(error) => Err(error),
        };
        Ok(found.unwrap_or_else(|error| {
            warn(format!("the checks cannot be tried on the session's first files, so only known failures are excused: {error}"));
            None
        }))
    }
}
