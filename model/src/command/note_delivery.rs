//! The replicated command `NoteDelivery` records how far the leader has delivered the event log to a notification channel. A channel is one
//! person's way of being notified, such as a webhook or an e-mail address.

use crate::channel::{Cursor, Failure};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::reply::Reply;
use crate::tx::Tx;

/// Records a channel's progress. This emits no event, because that event would have to be delivered in turn. It is safe to apply
/// twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteDelivery {
    /// The channel's id.
    pub channel: String,
    /// The position in the event log up to which everything is delivered or skipped.
    pub done: Cursor,
    /// Where the message that is being sent ends, if there is one.
    pub sending: Option<Cursor>,
    /// Whether the cursor moved to `done` because a message was delivered, rather than because events were skipped.
    pub delivered: bool,
    /// Why the last attempt failed, or empty if it did not fail.
    pub failure: String,
}

impl CommandHandler for NoteDelivery {
    const NAME: &'static str = "note_delivery";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // The command is ignored if the channel was removed, or has already advanced further.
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
