//! Returns a session's files to the end of an earlier turn.

use std::sync::Arc;

use stratavore_journal::conversation::covers_turn;
use stratavore_journal::{CheckpointReason, Point, Record};

use super::core::Event;
use super::start_log::Progress;
use super::{Error, SessionRun, journal};

impl SessionRun {
    /// Replaces the work tree with its state at the end of `turn`. A checkpoint of the current work tree is stored first.
    pub(crate) async fn rewind(self: &Arc<Self>, turn: u32) -> Result<(), Error> {
        let uses_same_tree = |other: &&Arc<Self>| {
            other.work_tree() == self.work_tree() && other.session_dir.session != self.session_dir.session
        };
        if let Some(other) = self.sessions.active_runs.lock().values().find(uses_same_tree) {
            return Err(Error::Failed(format!(
                "session {} works in that directory as well, so a rewind would change its files",
                other.plan.start.name
            )));
        }
        if self.core.lock().is_within_turn() {
            return Err(Error::Failed(
                "the coding agent is in the middle of a turn: wait for it to end, or interrupt it".into(),
            ));
        }
        let _guard = self.checkpoint_lock.lock().await;
        // Find the first permanent checkpoint of `turn` or a later turn (`covers_turn`), and accept it only if it was taken
        // for `turn` itself.
        let target_record = self.with_journal(move |session_run, journal| {
            let mut found = None;
            for part in session_run
                .plan
                .parts
                .iter()
                .chain([&Point { epoch: session_run.plan.epoch, offset: journal.length }])
            {
                journal::for_each_record(&session_run.session_dir, *part, |record| {
                    if let Record::Checkpoint(checkpoint_record) = record
                        && covers_turn(&checkpoint_record, turn)
                    {
                        found.get_or_insert(checkpoint_record);
                    }
                    Ok(())
                })?;
            }
            Ok(found.filter(|checkpoint_record| checkpoint_record.turn == turn))
        });
        let target_record = target_record
            .await?
            .ok_or_else(|| Error::Failed(format!("there is no checkpoint of turn {turn}")))?;
        let (current, tree) = (
            Box::pin(self.save_checkpoint_locked(CheckpointReason::BeforeRewind, None)).await?,
            self.work_tree().to_owned(),
        );
        // The flag `apart` in the summary tells the user that the store has files that are no longer part of the conversation:
        // here, the work tree from before the rewind.
        self.observe(Event::Rewound);
        let session_dir = self.session_dir.clone();
        let rewind = move |to| session_dir.owner.rewind(session_dir.vault_dir(), to, current, tree);
        self.sessions
            .with_downloaded_packs(
                &Progress::unseen(&self.sessions, &self.gateway),
                (&self.session_dir, &self.plan),
                target_record.checkpoint.clone(),
                rewind,
            )
            .await?;
        Box::pin(self.save_checkpoint_locked(CheckpointReason::Asked, Some(&target_record.checkpoint)))
            .await?;
        self.report_summary().await;
        Ok(())
    }
}
