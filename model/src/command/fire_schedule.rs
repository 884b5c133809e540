//! The replicated command `FireSchedule` launches the runners of a schedule. The leader proposes it when the schedule is due.

use crate::command::{BacklogRefusal, Command, CommandHandler, CommandResult, Senders, Success, VERSION_6};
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
    /// The schedule's id.
    pub id: String,
    /// The time of the occurrence that fires.
    pub due_at: Millis,
    /// The time of the next occurrence, or `None` if this was the last.
    pub next_at: Option<Millis>,
    /// The ids for the new runners.
    pub runners: Vec<RunnerId>,
    /// The project's `.stratavore.yaml` as the leader has just read it. With `None`, the copy stored in the schedule is used.
    pub file: Option<Box<ProjectFile>>,
}

impl CommandHandler for FireSchedule {
    const NAME: &'static str = "fire_schedule";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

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
            // This launches the runners. `skipped` is the reason why nothing was launched, or empty on success.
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
    /// Launches the runners. A refusal is returned as its code and not its message. The result is stored, and messages may differ
    /// between the nodes' versions (rule P22 in docs/protocol.md).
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
