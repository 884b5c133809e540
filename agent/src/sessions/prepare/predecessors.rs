//! The part of a preparation that merges the work of a task's predecessors, and tells the model about it.

use stratavore_checkpoint::{Checkpoint, MergePlan, Merged, RemoteBranch};
use stratavore_journal::Handover;

use super::Preparation;
use crate::sessions::Error;
use crate::sessions::core::briefing;
use crate::sessions::journal::Journal;
use crate::sessions::repository::Fetch;
use crate::sessions::start_log::Phase;

/// What a merge adds to the session's terms.
pub(super) struct MergeReport {
    pub(super) conflicts: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The tip of the repository's branch, if that was merged too.
    pub(super) branch_tip: Option<String>,
}

/// The handover from which a new tree is to be made. Until a checkpoint has the merge, each new tree is merged again.
pub(super) fn due_handover(journal: &Journal) -> Option<&Handover> {
    let handover = journal.handover.as_ref()?;
    let is_due = if handover.needs_merge() {
        journal.is_merge_due
    } else {
        handover.plan.is_some() && journal.previous_run.is_none()
    };
    is_due.then_some(handover)
}

impl Preparation<'_> {
    /// Makes the tree, on `branch`. `first` has the files of the first predecessor.
    pub(super) async fn restore_predecessors(
        &mut self,
        handover: &Handover,
        first: Checkpoint,
        branch: String,
    ) -> Result<(), Error> {
        let (Merged { checkpoint, conflicts, notes }, branch_tip) =
            match Box::pin(self.merge_predecessors(handover, &first)).await {
                // The files of one predecessor are enough, also if the store has lost those that it began with.
                Err(error) if !handover.needs_merge() => {
                    let note = format!(
                        "it is not known whether {} has left work on other branches: {error}",
                        handover.first
                    );
                    (Merged { checkpoint: first, conflicts: Vec::new(), notes: vec![note] }, None)
                }
                merged => merged?,
            };
        self.restore(checkpoint, Some(branch)).await?;
        let dir = self.session_dir.clone();
        let record = move || dir.owner.record_conflicts(dir.tree_dir(), conflicts);
        self.merge =
            Some(MergeReport { conflicts: self.sessions.run_tree_job(record).await?, notes, branch_tip });
        Ok(())
    }

    /// Also returns [`MergeReport::branch_tip`].
    async fn merge_predecessors(
        &self,
        handover: &Handover,
        first: &Checkpoint,
    ) -> Result<(Merged, Option<String>), Error> {
        let plan = handover
            .plan
            .clone()
            .unwrap_or_else(|| MergePlan::from_sides(&handover.first, first, &handover.sides));
        for checkpoint in Vec::from_iter(plan.checkpoints().cloned()) {
            let dir = self.session_dir.clone();
            let import = move |checkpoint| dir.owner.import(dir.vault_dir(), checkpoint);
            self.sessions
                .with_downloaded_packs(self.progress, (self.session_dir, &self.plan), checkpoint, import)
                .await?;
        }
        let branch = if handover.merges_branch { Some(Box::pin(self.fetch_branch()).await?) } else { None };
        let branch_tip = branch.as_ref().and_then(RemoteBranch::commit).cloned();
        let dir = self.session_dir.clone();
        let first = first.clone();
        let merge = move || {
            if branch.is_some() {
                dir.owner.share_from(dir.vault_dir(), dir.shared_history().packs, first)?;
            }
            dir.owner.merge(dir.vault_dir(), plan, branch)
        };
        let merged = self.progress.time(Phase::Files, self.sessions.run_tree_job(merge)).await;
        merged
            .map(|merged| (merged, branch_tip))
            .map_err(|error| Error::Failed(format!("the work of its predecessors cannot be merged: {error}")))
    }

    async fn fetch_branch(&self) -> Result<RemoteBranch, Error> {
        let lack = "the task names a branch, but has no repository; next: launch it without --branch";
        let repository = self.plan.repository.as_ref().ok_or_else(|| Error::Failed(lack.into()))?;
        let Self { progress, session_dir, .. } = *self;
        let remote = &self.remote(repository).await?;
        let fetch = Fetch { progress, session_dir, project: &self.plan.project, repository, remote };
        let fetched = progress.time(Phase::Repository, fetch.fetch());
        self.gateway.cancellation.run_until_cancelled(fetched).await.ok_or(Error::RunnerEnded)?
    }

    /// `begins` says that the conversation begins with this run.
    pub(super) fn brief(&mut self, journal: &Journal, begins: bool) {
        let handover = journal.handover.as_ref();
        let terms = self.plan.work.terms.clone();
        for note in handover
            .filter(|_| journal.previous_run.is_none())
            .iter()
            .flat_map(|handover| briefing::for_person(handover, &terms))
        {
            self.show_and_record_note(note);
        }
        let text = handover.filter(|_| begins).map(|handover| briefing::for_model(handover, &terms));
        self.plan.start.brief(text.unwrap_or_default());
    }
}
