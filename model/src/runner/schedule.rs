//! Schedules: launches that happen at a later time, once or repeatedly.
//!
//! This crate does not evaluate cron expressions or time zones. Instead, a node computes when a schedule fires next, and puts
//! that time in the Raft log entry that creates or fires the schedule.

use serde::Serialize;

use crate::command::Launch;
use crate::id::{ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::RunnerSpec;
use crate::time::Millis;

/// The most schedules in a cluster. The number is limited because the leader checks every schedule once a second.
pub const SCHEDULES_MAX: usize = 1000;

/// A schedule, as it is stored in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduleRecord {
    pub id: String,
    pub project: ProjectName,
    /// How many runners each launch starts.
    pub count: u32,
    /// The name for the launched runners. If there are several, they are called `<name>-<n>`. If this is `None`, runners are
    /// called `<project>-<n>`.
    pub name: Option<RunnerName>,
    /// What to run. The project's defaults are not included; they are applied when the schedule fires.
    pub spec: RunnerSpec,
    /// Whether a launch is refused, instead of queued, when a quota is reached or no host has room.
    pub no_queue: bool,
    pub created_by: Actor,
    /// A cron expression, or empty for a schedule that fires once.
    pub cron: String,
    pub time_zone: String,
    /// When the schedule fires next. A schedule is normally deleted after it has fired for the last time. If that last launch was
    /// skipped, the schedule is kept with `None` here, so that users can read the reason in `skipped`.
    pub next_at: Option<Millis>,
    /// The runners of the most recent launch.
    pub runners: Vec<RunnerId>,
    /// The reason why nothing was launched when the schedule last fired. It is empty if the launch succeeded.
    pub skipped: String,
    /// If there are any, these are launched, and `count`, `name` and `spec` only describe the first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<crate::workflow::Task>,
}

impl ScheduleRecord {
    /// How many runners one occurrence launches.
    #[must_use]
    pub fn runner_count(&self) -> usize {
        if self.tasks.is_empty() {
            self.count as usize
        } else {
            self.tasks.iter().map(crate::workflow::Task::runner_count).sum()
        }
    }

    /// Builds the `Launch` request for this schedule. The new runners get the given `ids`.
    pub(crate) fn to_launch(&self, ids: Vec<RunnerId>) -> Launch {
        Launch {
            project: self.project.clone(),
            ids,
            name: self.name.clone(),
            spec: self.spec.clone(),
            no_queue: self.no_queue,
        }
    }
}
