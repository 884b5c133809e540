//! A schedule's time has come.

use crate::command::{Body, Command, CommandResult, Growth, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::id::RunnerId;
use crate::quota::ProjectFile;
use crate::reply::{Code, Rejected, Reply};
use crate::role;
use crate::row::RowKey;
use crate::runner::RunnerRecord;
use crate::schedule::ScheduleRecord;
use crate::time::Millis;
use crate::tx::Tx;

/// Launches and advances the schedule in one step, so each occurrence fires once, however many leaders propose it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FireSchedule {
    pub id: String,
    pub due_at: Millis,
    /// None = this was the last occurrence.
    pub next_at: Option<Millis>,
    pub runners: Vec<RunnerId>,
    /// The project's file as the leader has just read it; none = as when the schedule was made.
    pub file: Option<Box<ProjectFile>>,
}

impl Body for FireSchedule {
    const NAME: &'static str = "fire_schedule";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;
    const GROWTH: Growth = Growth::Start;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(schedule) =
            tx.state().schedule(&self.id).filter(|row| row.next_at == Some(self.due_at)).cloned()
        else {
            return Err(Rejected::new(
                Code::ScheduleNotFound,
                "it has fired for that time, or was removed",
                "",
            ));
        };
        let mut schedule = ScheduleRecord {
            next_at: self.next_at,
            skipped: self.launch(tx, &schedule).err().unwrap_or_default().into(),
            ..schedule
        };
        if schedule.skipped.is_empty() {
            schedule.runners.clone_from(&self.runners);
            tx.project_event(EventKind::ScheduleFired, &schedule.project, &self.id);
        } else {
            tx.project_event(
                EventKind::ScheduleSkipped,
                &schedule.project,
                &format!("{}: {}", self.id, schedule.skipped),
            );
        }
        if schedule.next_at.is_none() && schedule.skipped.is_empty() {
            tx.remove(RowKey::Schedule(schedule.id));
        } else {
            tx.put(schedule.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

impl FireSchedule {
    /// Records a refusal by its code: messages may differ between versions, and the state must not (P22).
    fn launch(&self, tx: &mut Tx<'_>, schedule: &ScheduleRecord) -> Result<Success, &'static str> {
        if schedule.runners.iter().filter_map(|id| tx.state().runner(*id)).any(RunnerRecord::is_live) {
            return Err("still_running");
        }
        let (mut launch, person) = (schedule.launch(self.runners.clone()), &schedule.created_by);
        if let Some(file) = &self.file {
            launch.spec.file = Some(file.clone()).filter(|file| **file != ProjectFile::default());
        }
        let allowed = role::check(tx.state(), person, &Command::Launch(launch.clone()));
        allowed.and_then(|()| launch.apply_for(tx, person)).map_err(|refused| refused.code.as_str())
    }
}
