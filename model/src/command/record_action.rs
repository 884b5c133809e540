//! The replicated command `RecordAction`, which puts into the audit log what a person has done outside the replicated state.

use serde::Serialize;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::state::canonical::Format;

/// The node that has carried out the action proposes this in the person's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecordAction {
    /// Such as `transfer_leader`.
    pub action: String,
    pub details: String,
}

impl RecordAction {
    /// The only action that is not reserved for admins.
    pub const CLEAR_ENVIRONMENTS: &'static str = "clear_environments";
}

impl CommandHandler for RecordAction {
    const NAME: &'static str = "record_action";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("action", &self.action);
        audit.add_quoted("details", [&self.details]);
    }

    fn apply(&self, _: &mut Tx<'_>) -> CommandResult {
        Ok(Success::done(Reply::Done))
    }
}
