//! `stratavore launch --at` and `--cron`.

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, Growth, Launch, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::limits::bounded;
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::schedule::{SCHEDULES_MAX, ScheduleRecord};
use crate::time::Millis;
use crate::tx::Tx;

/// Stores a launch for later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateSchedule {
    /// The same for each attempt of one request.
    pub id: String,
    /// Only the number of its ids counts.
    pub launch: Launch,
    pub cron: String,
    pub time_zone: String,
    pub first_at: Millis,
}

impl Body for CreateSchedule {
    const NAME: &'static str = "create_schedule";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;
    const GROWTH: Growth = Growth::Optional;

    /// Without the instant, which a later attempt computes anew.
    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&(self.launch.without_ids(), &self.cron, &self.time_zone))
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.launch.project)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.words("schedule", [&self.id]);
        audit.add("first_at_ms", self.first_at.0);
        audit.words("cron", Some(&self.cron).filter(|cron| !cron.is_empty()));
        self.launch.tell(audit);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Launch { project, ids, name, spec, no_queue } = self.launch.clone();
        if spec.session.as_ref().is_some_and(|session| session.resumes || session.origin.is_some()) {
            let next = "let it begin in the project's directory";
            return Err(Rejected::bad_argument(
                "spec.session",
                "a schedule cannot resume, fork or take a tree along",
                next,
            ));
        }
        self.launch.complete_spec(tx, known_project(tx.state(), &project)?)?;
        if tx.state().schedules().len() >= SCHEDULES_MAX {
            let message = format!("there are {SCHEDULES_MAX} schedules, the most that a cluster holds");
            return Err(Rejected::new(Code::TooMany, message, "`stratavore schedules` lists them"));
        }
        if tx.state().schedule(&self.id).is_some() {
            return Err(Rejected::new(
                Code::IdTaken,
                format!("schedule {} exists", self.id),
                "use a new request id",
            ));
        }
        tx.project_event(EventKind::ScheduleCreated, &project, &self.id);
        let schedule = ScheduleRecord {
            id: self.id.clone(),
            project,
            count: u32::try_from(ids.len()).unwrap_or(u32::MAX),
            name,
            spec,
            no_queue,
            created_by: tx.actor.clone(),
            cron: bounded(&self.cron),
            time_zone: bounded(&self.time_zone),
            next_at: Some(self.first_at),
            runners: Vec::new(),
            skipped: String::new(),
        };
        tx.put(schedule.into());
        Ok(Success::done(Reply::Done))
    }
}
