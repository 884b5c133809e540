//! The replicated command `CreateSchedule`, which implements `stratavore launch --at` and `stratavore launch --cron`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Launch, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::runner::schedule::{SCHEDULES_MAX, ScheduleRecord};
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::time::Millis;
use crate::workflow::Task;

/// Creates a schedule: a stored launch that happens later, once or repeatedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateSchedule {
    /// The new schedule's id, which is the same in every retry of the request.
    pub id: String,
    /// The launch to schedule. Of its list of runner ids only the length is used, as the number of runners to start.
    pub launch: Launch,
    /// The cron pattern, or empty for a launch that happens only once.
    pub cron: String,
    /// The time zone in which `cron` is interpreted.
    pub time_zone: String,
    /// When the first launch is due.
    pub first_at: Millis,
    /// See [`ScheduleRecord::tasks`].
    pub tasks: Vec<Task>,
}

impl CommandHandler for CreateSchedule {
    const NAME: &'static str = "create_schedule";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// The hash by which a retry is recognised as the same request. It leaves out `first_at`, because a retry computes that time
    /// anew.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        if self.tasks.is_empty() {
            return hash_request::<Self>(format, &(self.launch.without_ids(), &self.cron, &self.time_zone));
        }
        let tasks = Vec::from_iter(self.tasks.iter().map(Task::without_ids));
        hash_request::<Self>(format, &(tasks, &self.cron, &self.time_zone))
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.launch.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("schedule", [&self.id]);
        audit.add("first_at_ms", self.first_at.0);
        audit.add_quoted("cron", Some(&self.cron).filter(|cron| !cron.is_empty()));
        if self.tasks.is_empty() {
            self.launch.audit_arguments(audit)
        } else {
            super::launch_tasks::audit_tasks(&self.tasks, audit)
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Launch { project, ids, name, spec, no_queue } = self.launch.clone();
        // `spec` describes what to run. A session has an `origin` if it starts from a copy of another session (a fork) or from an
        // uploaded tree of files.
        let all_specs = [&spec].into_iter().chain(self.tasks.iter().flat_map(Task::specs));
        if all_specs.flat_map(|spec| &spec.session).any(|session| session.resumes || session.origin.is_some())
        {
            let advice = "schedule a new session that starts in the project's directory";
            return Err(Rejected::bad_argument(
                "spec.session",
                "a schedule cannot resume or fork a session, or upload a tree",
                advice,
            ));
        }
        if spec.publishing().is_some() && ids.len() > 1 {
            let message = "a schedule with --pr has one pull request, and so one session at a time";
            return Err(Rejected::bad_argument("count", message, "make a schedule for each"));
        }
        // This call only validates the launch. Its result includes the project's defaults, and is discarded because the schedule
        // stores the spec without them.
        self.launch.complete_spec(tx, require_project(tx.state(), &project)?)?;
        self.check_tasks(tx)?;
        if tx.state().schedules().len() >= SCHEDULES_MAX {
            let message = format!("there are {SCHEDULES_MAX} schedules, the most that a cluster holds");
            return Err(Rejected::new(Code::TooMany, message, "run `stratavore schedules` to list them"));
        }
        if tx.state().schedule(&self.id).is_some() {
            return Err(Rejected::new(
                Code::IdTaken,
                format!("schedule {} exists", self.id),
                "use a new request id",
            ));
        }
        tx.emit_project_event(EventKind::ScheduleCreated, &project, &self.id);
        let schedule = ScheduleRecord {
            id: self.id.clone(),
            project,
            count: u32::try_from(ids.len()).unwrap_or(u32::MAX),
            name,
            spec,
            no_queue,
            created_by: tx.actor.clone(),
            cron: truncate_text(&self.cron),
            time_zone: truncate_text(&self.time_zone),
            next_at: Some(self.first_at),
            // These two fields describe the latest launch: the runners that it started, or why it was skipped.
            runners: Vec::new(),
            skipped: String::new(),
            tasks: self.tasks.clone(),
        };
        tx.put(schedule.into());
        Ok(Success::done(Reply::Done))
    }
}

impl CreateSchedule {
    fn check_tasks(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        if self.tasks.is_empty() {
            return Ok(());
        }
        super::LaunchTasks::check(&self.tasks)?;
        let published = self.tasks.iter().filter(|task| task.spec.publishing().is_some());
        if published.map(Task::runner_count).sum::<usize>() > 1 {
            let message = "a schedule has one pull request, so only one of its tasks can have --pr, and that no --attempts";
            return Err(Rejected::bad_argument(
                "launches",
                message,
                "put --pr on a last task that comes after the others",
            ));
        }
        let names = std::collections::BTreeSet::from_iter(self.tasks.iter().filter_map(Task::key));
        for task in &self.tasks {
            if task.project != self.launch.project {
                return Err(Rejected::bad_argument(
                    "launches",
                    "the tasks of a schedule must be of one project",
                    "make a schedule for each",
                ));
            }
            for spec in task.specs() {
                task.launch(spec.clone(), &self.launch.ids[..self.launch.ids.len().min(1)])
                    .complete_spec(tx, require_project(tx.state(), &task.project)?)?;
            }
            for name in
                task.after.iter().filter(|name| !names.contains(&(task.project.as_str(), name.as_str())))
            {
                crate::workflow::resolve(tx.state(), &task.project, name)?;
            }
        }
        Ok(())
    }
}
