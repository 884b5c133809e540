//! Records the leader's progress in fetching a channel's answers.

use crate::channel::Failure;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::limits::bounded;
use crate::reply::Reply;
use crate::tx::Tx;

/// May be applied twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteListening {
    pub channel: String,
    /// The service's id of the last answer that was acted on; none = as before.
    pub heard: Option<String>,
    /// Why fetching from the service fails; empty = it works.
    pub failure: String,
}

impl Body for NoteListening {
    const NAME: &'static str = "note_listening";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut row) = tx.state().channel(&self.channel).cloned() {
            let progress = &mut row.progress;
            if let Some(heard) = &self.heard {
                progress.heard = bounded(heard);
            }
            progress.answers_failure =
                Failure::after(progress.answers_failure.as_ref(), &self.failure, tx.now());
            tx.put(row.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
