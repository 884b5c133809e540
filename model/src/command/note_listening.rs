//! The replicated command `NoteListening` records the leader's progress in fetching the answers that people send back through a
//! notification channel, such as ntfy.

use crate::channel::Failure;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::limits::truncate_text;
use crate::reply::Reply;
use crate::tx::Tx;

/// Updates a channel's progress in fetching answers. It is safe to apply this twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteListening {
    /// The channel's id.
    pub channel: String,
    /// The id that the notification service gave to the last answer that the leader acted on. `None` keeps the stored id.
    pub last_answer_id: Option<String>,
    /// Why fetching from the service fails; empty = it works.
    pub failure: String,
}

impl CommandHandler for NoteListening {
    const NAME: &'static str = "note_listening";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut row) = tx.state().channel(&self.channel).cloned() {
            let progress = &mut row.progress;
            if let Some(answer_id) = &self.last_answer_id {
                progress.last_answer_id = truncate_text(answer_id);
            }
            // A failure that continues keeps the time at which it began. An empty text clears the failure.
            progress.answers_failure =
                Failure::after(progress.answers_failure.as_ref(), &self.failure, tx.now());
            tx.put(row.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
