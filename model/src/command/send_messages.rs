//! The replicated command `SendMessages`, which stores input for a chat or task before it is acknowledged.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::RunnerId;
use crate::identity::Actor;
use crate::identity::account::check_may_drive;
use crate::session::mailbox::{self, Piece};
use crate::session::{SessionRecord, session_of_runner};
use crate::state::canonical::Format;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SendMessages {
    pub runner: RunnerId,
    pub pieces: Vec<Piece>,
    /// As in [`super::UseTerminal`].
    pub how: String,
}

impl CommandHandler for SendMessages {
    const NAME: &'static str = "send_messages";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("runner", self.runner);
        audit.add_quoted("how", [&self.how]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let found =
            state.runner(self.runner).and_then(|runner| Some((runner, session_of_runner(state, runner)?)));
        let Some((runner, session)) = found.filter(|(_, session)| mailbox::takes_messages(state, session))
        else {
            let message = format!("runner {} is ending, and takes no more messages", self.runner);
            return Err(Rejected::new(
                Code::RunnerEnded,
                message,
                format!("stratavore resume {} -m TEXT", self.runner),
            ));
        };
        if let Actor::User(name) = &runner.created_by
            && state.user(name).is_some_and(|user| user.sign_on.is_some() && !user.is_active())
        {
            let message = format!("{} runs with the keys of {name}, who has lost access", session.name);
            return Err(Rejected::new(
                Code::NotAllowed,
                message,
                "stop it and resume it, so that it runs with yours",
            ));
        }
        check_may_drive(state, Some(runner))?;
        let (runner, session, sender, now) = (runner.clone(), session.clone(), tx.actor.clone(), tx.now());
        let mut changed = state.mailbox(session.id).cloned().unwrap_or_default();
        for piece in &self.pieces {
            changed.add(&sender, now, piece.clone());
            if changed.is_overfull() {
                return Err(mailbox::full_error(&session));
            }
        }
        mailbox::change(tx, session.id, |mailbox| mailbox.messages = changed.messages);
        tx.emit_runner_event(EventKind::TerminalUsed, &runner, &self.how);
        tx.put(SessionRecord { active_at: now, ..session }.into());
        Ok(Success::done(Reply::Done))
    }
}
