//! The replicated command `RemovePolicy`, which `stratavore inbox policy remove` sends.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::limits::truncate_text;
use crate::state::canonical::Format;
use crate::state::row::RowKey;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovePolicy {
    pub id: String,
}

impl CommandHandler for RemovePolicy {
    const NAME: &'static str = "remove_policy";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &self.id)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("policy", [&self.id]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(project) = tx.state().policy(&self.id).map(|policy| policy.project.clone()) else {
            let message = format!("there is no policy {:?}", truncate_text(&self.id));
            return Err(Rejected::new(
                Code::PolicyNotFound,
                message,
                "`stratavore inbox policy list` shows them",
            ));
        };
        tx.remove(RowKey::Policy(self.id.clone()));
        // `project` is `None` if the policy is not limited to one project.
        match project {
            Some(project) => tx.emit_project_event(EventKind::PolicyRemoved, &project, &self.id),
            None => tx.emit_event(EventKind::PolicyRemoved, &self.id),
        }
        Ok(Success::done(Reply::Done))
    }
}
