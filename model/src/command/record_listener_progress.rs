//! The replicated command `RecordListenerProgress`. When a coding agent asks a question, a person can answer it through a
//! notification channel, such as the push service ntfy. The Raft leader fetches these answers from the service, and uses this
//! command to record the last answer that it has handled.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::inbox::channel::Failure;
use crate::limits::truncate_text;

/// Updates a channel's progress in fetching answers. Applying the command twice is safe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordListenerProgress {
    /// The channel's id.
    pub channel: String,
    /// The id that the notification service gave to the last answer that the leader acted on. `None` keeps the stored id.
    pub last_answer_id: Option<String>,
    /// Why fetching from the service fails. It is empty if fetching works.
    pub failure: String,
}

impl CommandHandler for RecordListenerProgress {
    const NAME: &'static str = "note_listening";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is valid only in the Raft term in which the leader proposed it.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut channel) = tx.state().channel(&self.channel).cloned() {
            let progress = &mut channel.progress;
            if let Some(answer_id) = &self.last_answer_id {
                progress.last_answer_id = truncate_text(answer_id);
            }
            // A failure that continues keeps the time at which it began. An empty `self.failure` clears the stored failure.
            progress.answers_failure =
                Failure::after_attempt(progress.answers_failure.as_ref(), &self.failure, tx.now());
            tx.put(channel.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
