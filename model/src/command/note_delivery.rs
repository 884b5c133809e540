//! Records the leader's delivery progress for a channel.

use crate::channel::{Cursor, Failure};
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::reply::Reply;
use crate::tx::Tx;

/// Causes no event, which would have to be delivered in turn. May be applied twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteDelivery {
    pub channel: String,
    pub done: Cursor,
    pub sending: Option<Cursor>,
    /// A delivered message advanced the cursor to `done`.
    pub delivered: bool,
    /// Why the last attempt failed; empty = it did not.
    pub failure: String,
}

impl Body for NoteDelivery {
    const NAME: &'static str = "note_delivery";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut row) =
            tx.state().channel(&self.channel).filter(|row| row.progress.done <= self.done).cloned()
        {
            let progress = &mut row.progress;
            if self.delivered && progress.done < self.done {
                progress.delivered = progress.delivered.saturating_add(1);
                progress.delivered_at = Some(tx.now());
            }
            (progress.done, progress.sending) = (self.done, self.sending);
            progress.failure = Failure::after(progress.failure.as_ref(), &self.failure, tx.now());
            tx.put(row.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
