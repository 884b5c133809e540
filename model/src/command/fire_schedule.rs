//! The replicated command `FireSchedule`, which the Raft leader proposes when a schedule is due.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, Command, CommandHandler, CommandResult, LaunchTasks, Senders, Success};
use crate::event::EventKind;
use crate::forge::ContributionRecord;
use crate::id::RunnerId;
use crate::identity::role;
use crate::quota::ProjectFile;
use crate::runner::RunnerRecord;
use crate::runner::schedule::ScheduleRecord;
use crate::state::row::RowKey;
use crate::time::Millis;

/// Launches the schedule's runners, and advances the schedule to its next occurrence. Both happen in one step, so each occurrence
/// fires only once, even if several successive leaders propose it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FireSchedule {
    /// The schedule's id.
    pub id: String,
    /// The time of the occurrence that fires.
    pub due_at: Millis,
    /// The time of the next occurrence, or `None` if there are no more occurrences.
    pub next_at: Option<Millis>,
    /// The ids for the new runners.
    pub runners: Vec<RunnerId>,
    /// The project's settings file, `.stratavore.yaml`, which the leader has just read. If this is `None`, the copy that is
    /// stored in the schedule is used.
    pub file: Option<Box<ProjectFile>>,
}

impl CommandHandler for FireSchedule {
    const NAME: &'static str = "fire_schedule";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is refused when too many of the cluster's events still wait for export to Postgres or RabbitMQ.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(schedule) =
            tx.state().schedule(&self.id).filter(|schedule| schedule.next_at == Some(self.due_at)).cloned()
        else {
            return Err(Rejected::new(
                Code::ScheduleNotFound,
                "the schedule has already fired for that time, or was removed",
                "",
            ));
        };
        let launch_result = self.launch_runners(tx, &schedule);
        let mut schedule = ScheduleRecord {
            next_at: self.next_at,
            // The reason why nothing was launched. It is empty if the launch succeeded.
            skipped: launch_result.err().unwrap_or_default().into(),
            ..schedule
        };
        if schedule.skipped.is_empty() {
            schedule.runners.clone_from(&self.runners);
            let pull_of = |id: &RunnerId| {
                tx.state().contribution(&tx.state().runner(*id)?.spec.publishing()?.pull).cloned()
            };
            if let Some(pull) = self.runners.iter().find_map(pull_of) {
                ContributionRecord { schedule: self.id.clone(), ..pull }.store(tx);
            }
            tx.emit_project_event(EventKind::ScheduleFired, &schedule.project, &self.id);
        } else {
            tx.emit_project_event(
                EventKind::ScheduleSkipped,
                &schedule.project,
                &format!("{}: {}", self.id, schedule.skipped),
            );
        }
        // Remove the schedule after its last occurrence. But if that occurrence was skipped, keep the schedule, so that users can
        // see the reason.
        if schedule.next_at.is_none() && schedule.skipped.is_empty() {
            tx.remove(RowKey::Schedule(schedule.id));
        } else {
            tx.put(schedule.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

impl FireSchedule {
    /// Launches the runners on behalf of the schedule's creator, unless a runner from the previous launch has not ended yet.
    ///
    /// If the launch is refused, this returns the error code. The returned text is stored in the replicated state, so it must be
    /// the same on every node (rule P22 in docs/internals/protocol.md). The error message would not do, because nodes that run different
    /// releases can word it differently.
    fn launch_runners(&self, tx: &mut Tx<'_>, schedule: &ScheduleRecord) -> Result<Success, &'static str> {
        let state = tx.state();
        // A task that was skipped or has failed goes on under another runner.
        let is_running = |runner: &RunnerRecord| {
            let session = runner.spec.session.as_ref().filter(|_| !schedule.tasks.is_empty());
            runner.is_live() || session.and_then(|own| state.session(own.id)?.owning_runner(state)).is_some()
        };
        if schedule.runners.iter().filter_map(|id| state.runner(*id)).any(is_running) {
            return Err("still_running");
        }
        let (mut launch, creator) = (schedule.to_launch(self.runners.clone()), &schedule.created_by);
        let mut tasks = LaunchTasks { tasks: schedule.tasks.clone(), ids: self.runners.clone() };
        let first_tasks = tasks.tasks.iter_mut().filter(|task| task.after.is_empty());
        let first_specs = first_tasks.flat_map(|task| [&mut task.spec].into_iter().chain(&mut task.rivals));
        for spec in first_specs.chain([&mut launch.spec]).filter(|spec| spec.workdir == schedule.spec.workdir)
        {
            if let Some(file) = &self.file {
                // A file without any settings counts as no file.
                spec.file = Some(file.clone()).filter(|file| **file != ProjectFile::default());
            }
        }
        let is_its_own = |pull: &&ContributionRecord| pull.schedule == self.id && pull.status.state.is_open();
        if let Some(open) = tx.state().contributions_of(&schedule.project).find(is_its_own) {
            // Its last session may be working on a review.
            if open.session(tx.state()).is_some_and(|last| last.owning_runner(tx.state()).is_some()) {
                return Err("still_running");
            }
            let published =
                tasks.tasks.iter_mut().map(|task| &mut task.spec).filter(|spec| spec.publishing().is_some());
            for next in published.chain([&mut launch.spec]).flat_map(|spec| &mut spec.session) {
                next.publishing.get_or_insert_default().pull.clone_from(&open.id);
                next.guarded = !next.threads.is_empty()
                    || open.session(tx.state()).is_some_and(|last| last.spec.is_guarded());
            }
        }
        // The creator might have lost the permission to launch since creating the schedule.
        let launched = if tasks.tasks.is_empty() {
            role::check(tx.state(), creator, &Command::Launch(launch.clone()))
                .and_then(|()| launch.apply_for(tx, creator))
        } else {
            role::check(tx.state(), creator, &Command::LaunchTasks(tasks.clone()))
                .and_then(|()| tx.all_or_nothing(|tx| tasks.apply_for(tx, creator)))
        };
        launched.map_err(|refusal| refusal.code.as_str())
    }
}
