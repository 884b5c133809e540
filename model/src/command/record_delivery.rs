//! The replicated command `RecordDelivery` records the progress of a notification channel. The Raft leader reads the cluster's
//! event log in order, and sends each channel messages about the events that concern it.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::inbox::channel::{
    ChannelRecord, Cursor, Failure, RefusedMessage, SET_ASIDE_LISTED_MAX, can_set_aside,
};
use crate::limits::truncate_text;

/// Records a channel's progress. A delivery emits no event, because such an event would itself have to be delivered. Applying
/// the command twice is harmless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordDelivery {
    /// The channel's id.
    pub channel: String,
    /// The position up to which all events have been delivered or skipped.
    pub done: Cursor,
    /// The message that is being sent covers the events up to this position. `None` if no message is being sent.
    pub sending: Option<Cursor>,
    /// True if the channel advanced because a message was delivered, and false if events were only skipped.
    pub delivered: bool,
    /// Why the last attempt to send failed, or empty if it did not fail.
    pub failure: String,
    /// The message that the channel has advanced past without delivering it. Its time is replaced by the entry's.
    pub set_aside: Option<RefusedMessage>,
}

fn record_refusal(tx: &mut Tx<'_>, row: &mut ChannelRecord, refused: &RefusedMessage) {
    // One alert for each alarm. The service might refuse the alert's notification too, which must not cause another.
    if row.alarming_refusal(tx.now()).is_none() {
        let reason = format!(
            "a notification for {} was set aside, because its service refuses it; `stratavore notify list` shows it",
            row.owner
        );
        tx.emit_event(EventKind::SystemAlert, &reason);
    }
    let progress = &mut row.progress;
    progress.set_aside_count = progress.set_aside_count.saturating_add(1);
    progress.set_aside.push(RefusedMessage {
        title: truncate_text(&refused.title),
        event: refused.event,
        answer: truncate_text(&refused.answer),
        at: tx.now(),
    });
    if progress.set_aside.len() > SET_ASIDE_LISTED_MAX {
        progress.set_aside.remove(0);
    }
}

impl CommandHandler for RecordDelivery {
    const NAME: &'static str = "note_delivery";
    const ALLOWED_SENDERS: Senders = Senders::System;
    /// The command is valid only in the Raft term in which the leader proposed it.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // The command is ignored if the channel was removed, or has already advanced beyond the position in this command.
        if let Some(mut row) =
            tx.state().channel(&self.channel).filter(|row| row.progress.done <= self.done).cloned()
        {
            if let Some(refused) = &self.set_aside
                && row.progress.done < self.done
                && can_set_aside(tx.state())
            {
                record_refusal(tx, &mut row, refused);
            }
            let progress = &mut row.progress;
            if self.delivered && progress.done < self.done {
                // `self.delivered` is a flag, but `progress.delivered` is the number of delivered messages.
                progress.delivered = progress.delivered.saturating_add(1);
                progress.delivered_at = Some(tx.now());
            }
            (progress.done, progress.sending) = (self.done, self.sending);
            progress.failure = Failure::after_attempt(progress.failure.as_ref(), &self.failure, tx.now());
            tx.put(row.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
