//! The replicated command `RemoveSchedule`, behind `stratavore schedules remove`.

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::limits::truncate_text;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::tx::Tx;

/// Removes a schedule. Runners that it has launched keep running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveSchedule {
    pub id: String,
}

impl CommandHandler for RemoveSchedule {
    const NAME: &'static str = "remove_schedule";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&self.id)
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
        tx.project_event(EventKind::ScheduleRemoved, &project, &self.id);
        Ok(Success::done(Reply::Done))
    }
}
