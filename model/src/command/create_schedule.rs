//! The replicated command `CreateSchedule`, behind `stratavore launch --at` and `--cron`.

use crate::audit::Arguments;
use crate::command::{
    BacklogRefusal, CommandHandler, CommandResult, Launch, Senders, Success, VERSION_6, hash,
};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::schedule::{SCHEDULES_MAX, ScheduleRecord};
use crate::time::Millis;
use crate::tx::Tx;

/// Stores a launch for later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateSchedule {
    /// The new schedule's id, which is the same in every retry of the request.
    pub id: String,
    /// The launch to repeat. Its runner ids are ignored; only their number is used.
    pub launch: Launch,
    /// The cron pattern, or empty for a launch that happens only once.
    pub cron: String,
    /// The time zone in which `cron` is read.
    pub time_zone: String,
    /// When the first launch is due.
    pub first_at: Millis,
}

impl CommandHandler for CreateSchedule {
    const NAME: &'static str = "create_schedule";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// The hash leaves out `first_at`, because a retry computes it anew.
    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&(self.launch.without_ids(), &self.cron, &self.time_zone))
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
        if spec.session.as_ref().is_some_and(|session| session.resumes || session.origin.is_some()) {
            let next = "let it begin in the project's directory";
            return Err(Rejected::bad_argument(
                "spec.session",
                "a schedule cannot resume or fork a session, or upload a tree",
                next,
            ));
        }
        // This only validates the launch. The schedule stores the spec without the project's defaults.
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
            cron: truncate_text(&self.cron),
            time_zone: truncate_text(&self.time_zone),
            next_at: Some(self.first_at),
            runners: Vec::new(),
            skipped: String::new(),
        };
        tx.put(schedule.into());
        Ok(Success::done(Reply::Done))
    }
}
