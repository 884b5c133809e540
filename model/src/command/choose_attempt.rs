//! The replicated command `ChooseAttempt`, behind `stratavore sessions choose`.

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::session::require_session;
use crate::state::canonical::Format;
use crate::workflow::{Attempt, attempts};

/// Makes an attempt the one that counts. The choice can change until something has been built on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChooseAttempt {
    pub session: Uuid,
}

impl CommandHandler for ChooseAttempt {
    const NAME: &'static str = "choose_attempt";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (state, session) = (tx.state(), require_session(tx.state(), self.session)?);
        let Attempt { task, is_chosen, .. } = *attempts::require_attempt(session)?;
        if is_chosen {
            return Ok(Success::done(Reply::Done));
        }
        if let Some(chosen) = attempts::chosen(state, task) {
            let successor =
                state.sessions().find(|other| other.handed().any(|handed| handed.session == chosen.id));
            let used = successor.map(|successor| format!("handed on to {}", successor.name));
            if let Some(used) = used.or_else(|| chosen.spec.publishing().map(|_| "published".into())) {
                let message = format!("attempt {} is chosen, and has been {used}", chosen.name);
                let next = format!("run `stratavore fork {}` to go on from that one", session.name);
                return Err(Rejected::new(Code::SessionOwned, message, next));
            }
        }
        attempts::choose(tx, task, self.session);
        Ok(Success::done(Reply::Done))
    }
}
