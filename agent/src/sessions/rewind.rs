//! Returns a session's files to the end of an earlier turn.

use std::sync::Arc;

use stratavore_checkpoint::LargeFiles;
use stratavore_journal::conversation::covers_turn;
use stratavore_journal::{CheckpointReason, CheckpointRecord, Point, Record, change};

use super::core::Event;
use super::start_log::Progress;
use super::{Error, SessionRun, journal};

/// Finds the checkpoint of a turn in a session's records, and whether other people's commits have arrived since.
#[derive(Default)]
struct Search {
    /// The first permanent checkpoint of the turn or a later one.
    found: Option<Box<CheckpointRecord>>,
    newest: Option<Box<CheckpointRecord>>,
    foreign_tip: Option<String>,
    has_foreign_commits: bool,
}

impl Search {
    fn see(&mut self, record: Record, turn: u32) {
        match record {
            Record::Checkpoint(record) if self.found.is_none() && covers_turn(&record, turn) => {
                self.found = Some(record);
            }
            Record::Checkpoint(record) if self.found.is_some() => self.newest = Some(record),
            Record::Change(event) => {
                self.has_foreign_commits |=
                    self.found.is_some() && matches!(*event, change::Event::Pushed(_));
                if let change::Event::Run(change::Run { foreign_tip: tip @ Some(_), .. }) = *event {
                    self.has_foreign_commits |= self.found.is_some() && tip != self.foreign_tip;
                    self.foreign_tip = tip;
                }
            }
            _ => {}
        }
    }
}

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
        let search = self.with_journal(move |session_run, journal| {
            let mut search = Search::default();
            for part in session_run
                .plan
                .parts
                .iter()
                .chain([&Point { epoch: session_run.plan.epoch, offset: journal.length }])
            {
                journal::for_each_record(&session_run.session_dir, *part, |record| {
                    search.see(record, turn);
                    Ok(())
                })?;
            }
            Ok(search)
        });
        let Search { found, newest, has_foreign_commits, .. } = search.await?;
        let target_record = found
            .filter(|record| record.turn == turn)
            .ok_or_else(|| Error::Failed(format!("there is no checkpoint of turn {turn}")))?;
        let base_of = |record: &CheckpointRecord| self.base_of(&record.checkpoint).map(|base| base.commit);
        // HEAD would keep those commits, so a pull request would revert their edits.
        if has_foreign_commits || newest.is_some_and(|newest| base_of(&newest) != base_of(&target_record)) {
            return Err(Error::Failed(format!(
                "other people's commits were merged after turn {turn}, and a rewind would undo their edits; fork the session at that turn instead"
            )));
        }
        let (current, tree) = (
            Box::pin(self.save_checkpoint_locked(CheckpointReason::BeforeRewind, LargeFiles::Store)).await?,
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
        self.with_journal(move |_, journal| journal.append([change::Event::Rewound(turn).into()])).await?;
        Box::pin(self.save_checkpoint_locked(CheckpointReason::Asked, LargeFiles::Store)).await?;
        self.report_summary().await;
        Ok(())
    }
}
