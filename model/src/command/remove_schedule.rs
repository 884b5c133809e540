//! The replicated command `RemoveSchedule`, which implements `stratavore schedules remove`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::limits::truncate_text;
use crate::state::canonical::Format;
use crate::state::row::RowKey;

/// Removes a schedule. Runners that it has launched keep running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveSchedule {
    pub id: String,
}

impl CommandHandler for RemoveSchedule {
    const NAME: &'static str = "remove_schedule";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    // The cluster compares this hash to tell a retry from a different request with the same request id (rule P25 in docs/internals/protocol.md).
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &self.id)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("schedule", [&self.id]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(project) = tx.state().schedule(&self.id).map(|schedule| schedule.project.clone()) else {
            let message = format!("there is no schedule {:?}", truncate_text(&self.id));
            return Err(Rejected::new(
                Code::ScheduleNotFound,
                message,
                "list them with `stratavore schedules`",
            ));
        };
        tx.remove(RowKey::Schedule(self.id.clone()));
        tx.emit_project_event(EventKind::ScheduleRemoved, &project, &self.id);
        Ok(Success::done(Reply::Done))
    }
}
