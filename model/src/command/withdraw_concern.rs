//! The replicated command `WithdrawConcern` closes a question about a task that has continued or ended without an answer.

use super::{CommandHandler, CommandResult, Senders, Success};
use crate::Reply;
use crate::apply::tx::Tx;
use crate::inbox::close_question;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawConcern {
    pub question: String,
}

impl CommandHandler for WithdrawConcern {
    const NAME: &'static str = "withdraw_concern";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let question = tx
            .state()
            .question(&self.question)
            .filter(|question| question.concern.is_some() && question.is_open());
        if let Some(question) = question.cloned() {
            close_question(tx, question, "the task has continued or ended");
        }
        Ok(Success::done(Reply::Done))
    }
}
