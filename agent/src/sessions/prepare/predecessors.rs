//! The part of a preparation that merges the work of a task's predecessors, and tells the model about it.

use stratavore_journal::Handover;

use super::Preparation;
use crate::sessions::Error;
use crate::sessions::core::briefing;
use crate::sessions::journal::Journal;
use crate::sessions::start_log::Phase;

impl Preparation<'_> {
    /// Call it when the tree has just been made. Until a checkpoint has the merge, each new tree is merged again.
    pub(super) async fn merge_predecessors(&mut self, journal: &Journal) -> Result<(), Error> {
        let due =
            journal.handover.clone().zip(journal.newest_checkpoint.clone()).filter(|_| journal.is_merge_due);
        let Some((Handover { first, sides, .. }, newest)) = due else { return Ok(()) };
        for checkpoint in sides.iter().flat_map(|side| [&side.base, &side.work]) {
            let dir = self.session_dir.clone();
            let import = move |checkpoint| dir.owner.import(dir.vault_dir(), checkpoint);
            self.sessions
                .with_downloaded_packs(
                    self.progress,
                    (self.session_dir, &self.plan),
                    checkpoint.clone(),
                    import,
                )
                .await?;
        }
        let dir = self.session_dir.clone();
        let merge =
            move || dir.owner.merge(dir.vault_dir(), (first, newest.checkpoint), sides, dir.tree_dir());
        let merged = self.progress.time(Phase::Files, self.sessions.run_tree_job(merge)).await;
        self.conflicts = Some(merged.map_err(|error| {
            Error::Failed(format!("the work of its predecessors cannot be merged: {error}"))
        })?);
        Ok(())
    }

    /// `begins` says that the conversation begins with this run.
    pub(super) fn brief(&mut self, journal: &Journal, begins: bool) {
        let (handover, conflicts) = (journal.handover.as_ref(), self.plan.work.terms.conflicts.clone());
        for note in handover
            .filter(|_| journal.previous_run.is_none())
            .iter()
            .flat_map(|handover| briefing::for_person(handover, &conflicts))
        {
            self.show_and_record_note(note);
        }
        let text = handover.filter(|_| begins).map(|handover| briefing::for_model(handover, &conflicts));
        self.plan.start.brief(text.unwrap_or_default());
    }
}
