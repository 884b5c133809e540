//! The replicated command `WithdrawMessage`, which removes a waiting message for good.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::session::mailbox::{self, MessageKind};
use crate::session::require_session;
use crate::state::canonical::Format;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WithdrawMessage {
    pub session: Uuid,
    /// The message's id, or the beginning of it.
    pub id: String,
}

impl CommandHandler for WithdrawMessage {
    const NAME: &'static str = "withdraw_message";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
        audit.add_quoted("message", [&self.id]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let (session, prefix) = (require_session(state, self.session)?, self.id.to_ascii_lowercase());
        let (name, all) =
            (&session.name, state.mailbox(self.session).into_iter().flat_map(|row| &row.messages));
        let matching: Vec<_> =
            all.filter(|message| !prefix.is_empty() && message.id.starts_with(&prefix)).collect();
        let list = format!("stratavore sessions messages {name}");
        let message = match matching[..] {
            [only] => only,
            [] => {
                let text = format!("no such message waits for {name}; it might have been delivered");
                return Err(Rejected::new(Code::MessageNotFound, text, list));
            }
            _ => return Err(Rejected::bad_argument("message_id", "several messages begin like that", list)),
        };
        // A launch's message is also in the runner's spec, which a host gets with the order to start.
        let launched = session.runner.and_then(|id| state.runner(id));
        let launched =
            launched.filter(|runner| message.kind == MessageKind::Launch && runner.id.as_str() == message.id);
        if message.is_taken || launched.is_some_and(|runner| runner.state.is_placed()) {
            let text = format!("the host of {name} has taken this message, so the model might have it");
            return Err(Rejected::new(
                Code::MessageTaken,
                text,
                format!("send a correction, or stop it: stratavore kill {name}"),
            ));
        }
        let id = message.id.clone();
        if let Some(mut runner) = launched.cloned() {
            Arc::make_mut(&mut runner.spec).session.iter_mut().for_each(|spec| spec.run.message.clear());
            tx.put_runner(runner);
        }
        mailbox::remove(tx, self.session, &id);
        Ok(Success::done(Reply::Done))
    }
}
