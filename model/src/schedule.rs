//! Schedules: launches that happen at a later time, once or repeatedly. This crate has no calendar, so a node computes each due time and
//! puts it in the log entry.

use serde::Serialize;

use crate::command::Launch;
use crate::id::{ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::RunnerSpec;
use crate::time::Millis;

/// The most schedules in a cluster. It is limited because the leader checks each one every second.
pub const SCHEDULES_MAX: usize = 1000;

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduleRecord {
    pub id: String,
    pub project: ProjectName,
    /// How many runners each launch starts.
    pub count: u32,
    pub name: Option<RunnerName>,
    /// What to run. The project's defaults are not included; they are applied when the schedule fires.
    pub spec: RunnerSpec,
    /// Whether a launch is refused, instead of queued, when quota or capacity is missing.
    pub no_queue: bool,
    pub created_by: Actor,
    /// A cron expression, or empty for a schedule that fires once.
    pub cron: String,
    pub time_zone: String,
    /// When it fires next. It is `None` if the final occurrence launched nothing; the schedule is then kept to show why.
    pub next_at: Option<Millis>,
    /// The runners of its last launch.
    pub runners: Vec<RunnerId>,
    /// Why it launched nothing the last time; else empty.
    pub skipped: String,
}

impl ScheduleRecord {
    /// The command that launches the schedule's runners, which get these ids.
    pub(crate) fn launch(&self, ids: Vec<RunnerId>) -> Launch {
        Launch {
            project: self.project.clone(),
            ids,
            name: self.name.clone(),
            spec: self.spec.clone(),
            no_queue: self.no_queue,
        }
    }
}
