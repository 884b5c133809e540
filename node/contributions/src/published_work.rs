//! Knows whether a session has work that its branch lacks, so that the end of a pull request offers only what exists (rule G9).
//! Changed files do not tell: the cluster changes them too, when it takes in a person's commit or the target branch.

use serde::{Deserialize, Serialize};

use crate::contribution::Contribution;
use crate::facts::{Activity, Session};
use crate::resting::RestingCommit;
use crate::revision::RunProgress;

/// A session at the last moment when its branch had all of its work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishedWork {
    run: RunProgress,
    steps: u64,
    tree: String,
}

impl PublishedWork {
    /// `None` while the session runs, and if its host does not name its files.
    pub(crate) fn of(session: &Session) -> Option<Self> {
        let revision = session.revision();
        Some(Self { run: revision.run?, steps: session.steps, tree: revision.files?.tree })
    }

    /// Without a count of steps, a turn that was cut short cannot be ruled out.
    fn has_same_conversation(&self, other: &Self) -> bool {
        self.steps > 0 && self.steps == other.steps && self.run.turns == other.run.turns
    }
}

impl Contribution {
    /// Moves the note along with changes that add no work, and drops it at any other.
    pub(crate) fn follow_published_work(&mut self, session: &Session) {
        let Some(known) = &self.notes.published_work else { return };
        let current = PublishedWork::of(session);
        let is_still_all = match &current {
            Some(current) if current.run == known.run => {
                let is_hosts_merge =
                    matches!(self.notes.resting_commit, Some(RestingCommit::Due | RestingCommit::Made));
                current.tree == known.tree || is_hosts_merge
            }
            _ if !session.is_last_run_woken => false,
            Some(current) if matches!(session.activity, Activity::Done | Activity::Failed(_)) => {
                current.tree == known.tree || !session.has_model || current.has_same_conversation(known)
            }
            // The cluster's run has yet to end, or to be stored.
            _ => return,
        };
        self.notes.published_work = current.filter(|_| is_still_all);
    }

    pub(crate) fn has_published_all_work(&self, session: &Session) -> bool {
        self.notes.published_work.is_some() && self.notes.published_work == PublishedWork::of(session)
    }
}
