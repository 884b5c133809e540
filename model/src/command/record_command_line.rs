//! The replicated command `RecordCommandLine`, with which a node says which machine waits with a code that a person has entered.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::identity::sign_on::{CommandLine, PendingLogin, pending_login};
use crate::state::row::Row;

/// Only the first counts, so the person confirms the machine that they were shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordCommandLine {
    /// The node has derived it from the key.
    pub code: String,
    pub command_line: CommandLine,
}

impl CommandHandler for RecordCommandLine {
    const NAME: &'static str = "record_command_line";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some((user, login)) = pending_login(tx.state(), &self.code, tx.now())
            && login.command_line.is_none()
        {
            let login = PendingLogin { command_line: Some(self.command_line.clone()), ..login.clone() };
            let user = user.with_sign_on(|sign_on| sign_on.pending_login = Some(login));
            tx.put(Row::User(user));
        }
        Ok(Success::done(Reply::Done))
    }
}
