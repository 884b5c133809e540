//! The replicated command `AskAboutTask` puts a task into the inbox. A runner has at most one such question.

use super::{CommandHandler, CommandResult, Senders, Success};
use crate::apply::tx::Tx;
use crate::inbox::concern::{self, Concern};
use crate::inbox::{OPTIONS, QuestionContent};
use crate::session::session_of_runner;
use crate::{Reply, RunnerId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AskAboutTask {
    pub runner: RunnerId,
    pub concern: Concern,
    pub text: String,
}

impl CommandHandler for AskAboutTask {
    const NAME: &'static str = "ask_about_task";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let runner = state
            .runner(self.runner)
            .filter(|runner| runner.is_live() && state.concern_of(runner.id).is_none());
        if let Some(session) = runner.and_then(|runner| session_of_runner(state, runner)).cloned() {
            let asked = QuestionContent {
                kind: OPTIONS.into(),
                text: self.text.clone(),
                choices: self.concern.choices().iter().copied().map(String::from).collect(),
                hidden: true,
                ..QuestionContent::default()
            };
            concern::ask(tx, &session, &asked, Some(self.concern));
        }
        Ok(Success::done(Reply::Done))
    }
}
