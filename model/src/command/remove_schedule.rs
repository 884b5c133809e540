//! `stratavore schedules remove`.

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::limits::bounded;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::tx::Tx;

/// Runners that the schedule has launched keep running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveSchedule {
    pub id: String,
}

impl Body for RemoveSchedule {
    const NAME: &'static str = "remove_schedule";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&self.id)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.words("schedule", [&self.id]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(project) = tx.state().schedule(&self.id).map(|schedule| schedule.project.clone()) else {
            let message = format!("there is no schedule {:?}", bounded(&self.id));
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
