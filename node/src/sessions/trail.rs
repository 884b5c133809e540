//! Follows the checkpoints in a session's journals.

use std::collections::HashSet;
use std::sync::Arc;

use stratavore_checkpoint::Checkpoint;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use uuid::Uuid;

use super::Sessions;
use crate::error::ApiError;

#[derive(Debug, Default)]
pub(super) struct Trail {
    read_until: Option<Point>,
    pub(super) first: Option<Arc<Checkpoint>>,
    pub(super) newest: Option<Arc<Checkpoint>>,
    /// The last one that was copied from the session's origin, after how many different trees.
    copied: Option<(usize, Arc<Checkpoint>)>,
    trees: HashSet<String>,
    /// The last checkpoint of each earlier run.
    run_ends: Vec<Arc<Checkpoint>>,
}

impl Trail {
    /// Reads what has been stored since the last call.
    pub(super) async fn follow(&mut self, sessions: &Sessions, session: Uuid) -> Result<(), ApiError> {
        let scope = session.to_string();
        let Some(end) = conversation::journal_ends(sessions, &scope).await?.pop() else { return Ok(()) };
        let mut records = if let Some(read) = self.read_until.filter(|read| read.epoch == end.epoch) {
            Records::from_parts(&scope, vec![end]).skipping(read.offset)
        } else {
            // A new run may continue from before what has been read.
            *self = Self::default();
            Records::until(sessions, &scope, Some(end)).await?
        };
        while let Some(record) = records.next(sessions).await? {
            self.read_until = Some(records.position());
            if matches!(record, Record::Begin(_)) {
                self.run_ends.extend(self.newest.clone());
            }
            let Record::Checkpoint(record) = record else { continue };
            let checkpoint = Arc::new(record.checkpoint);
            self.trees.insert(checkpoint.tree.clone());
            if records.position().epoch == 0 {
                self.copied = Some((self.trees.len(), Arc::clone(&checkpoint)));
            }
            self.first.get_or_insert_with(|| Arc::clone(&checkpoint));
            self.newest = Some(checkpoint);
        }
        Ok(())
    }

    /// The checkpoint with this commit, if a run has ended with it.
    pub(super) fn end_of_run(&self, commit: &str) -> Option<Arc<Checkpoint>> {
        self.run_ends.iter().chain(&self.newest).find(|end| end.commit == commit).cloned()
    }

    /// The latest files with which this session began and which the other has had too, and a number that is larger for later ones.
    pub(super) fn shared_with(&self, other: &Self) -> Option<(usize, Arc<Checkpoint>)> {
        let starts = [self.copied.clone(), self.first.clone().map(|first| (0, first))];
        starts.into_iter().flatten().find(|(_, start)| other.trees.contains(&start.tree))
    }
}
