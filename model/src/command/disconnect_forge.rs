//! The replicated command `DisconnectForge`, behind `stratavore forge disconnect`.

use serde::Serialize;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::forge::{remove_forge_of, require_forge};
use crate::id::ProjectName;
use crate::state::canonical::Format;

/// Forgets the login and the pulls. Sessions and pull requests stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisconnectForge {
    pub project: ProjectName,
}

impl CommandHandler for DisconnectForge {
    const NAME: &'static str = "disconnect_forge";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        require_forge(tx.state(), &self.project)?;
        tx.emit_project_event(EventKind::ForgeDisconnected, &self.project, "");
        remove_forge_of(tx, &self.project);
        Ok(Success::done(Reply::Done))
    }
}
