//! Launches that are to happen later. Apply knows no calendar: each instant comes with an entry.

use serde::Serialize;

use crate::command::Launch;
use crate::id::{ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::RunnerSpec;
use crate::time::Millis;

/// The leader checks each schedule every second.
pub const SCHEDULES_MAX: usize = 1000;

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduleRecord {
    pub id: String,
    pub project: ProjectName,
    pub count: u32,
    pub name: Option<RunnerName>,
    /// Without the project's defaults, which are applied when it fires.
    pub spec: RunnerSpec,
    pub no_queue: bool,
    pub created_by: Actor,
    /// Empty = once.
    pub cron: String,
    pub time_zone: String,
    /// None when its last occurrence launched nothing: the schedule stays to show why.
    pub next_at: Option<Millis>,
    /// Of its last launch.
    pub runners: Vec<RunnerId>,
    /// Why it launched nothing the last time; else empty.
    pub skipped: String,
}

impl ScheduleRecord {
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
