//! The replicated command `CreateSchedule`, which implements `stratavore launch --at` and `stratavore launch --cron`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{
    BacklogRefusal, CommandHandler, CommandResult, Launch, Senders, Success, VERSION_6, hash_request,
};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::runner::schedule::{SCHEDULES_MAX, ScheduleRecord};
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::time::Millis;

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
}

impl CommandHandler for CreateSchedule {
    const NAME: &'static str = "create_schedule";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is refused until the cluster has been upgraded to version 6.
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    // This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// The hash by which a retry is recognised as the same request. It leaves out `first_at`, because a retry computes that time
    /// anew.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &(self.launch.without_ids(), &self.cron, &self.time_zone))
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.launch.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("schedule", [&self.id]);
        audit.add("first_at_ms", self.first_at.0);
        audit.add_quoted("cron", Some(&self.cron).filter(|cron| !cron.is_empty()));
        self.launch.audit_arguments(audit);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Launch { project, ids, name, spec, no_queue } = self.launch.clone();
        // `spec` describes what to run. A session has an `origin` if it starts from a copy of another session (a fork) or from an
        // uploaded tree of files.
        if spec.session.as_ref().is_some_and(|session| session.resumes || session.origin.is_some()) {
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
        };
        tx.put(schedule.into());
        Ok(Success::done(Reply::Done))
    }
}
