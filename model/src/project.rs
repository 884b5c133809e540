//! A project as the replicated state stores it. A project gives its runners a default directory and command, and limits them by quotas.

use serde::Serialize;

use crate::id::ProjectName;
use crate::isolation::Isolation;
use crate::time::Millis;

/// The default for [`ProjectRecord::max_runners`].
pub const MAX_RUNNERS_DEFAULT: u32 = 5;

/// The largest `max_runners`. More must be a typo, since the largest intended cluster holds ten thousand sessions.
pub const MAX_RUNNERS_LIMIT: u32 = 100_000;

/// The largest [`ProjectRecord::weight`].
pub const WEIGHT_MAX: u32 = 1000;

/// A project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProjectRecord {
    pub name: ProjectName,
    /// Directory on the hosts where its runners start, unless a launch says another.
    pub path: String,
    /// The default command. If it is empty, the host's `$SHELL` runs.
    pub command: Vec<String>,
    /// Quota: this many runners are admitted at a time; the others wait.
    pub max_runners: u32,
    pub created_at: Millis,
    /// How many runner names of the form `<project>-<n>` have been generated.
    pub names_given: u64,
    /// Which coding agent the project's sessions run, as the name of the adapter that drives it. If empty, it is inferred from the command.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// The project's share of a fully used cluster, relative to other projects. 0 counts as 1.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub weight: u32,
    /// When one of the project's runners was last placed on a host, to the minute. 0 before cluster version 6.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub served_at: Millis,
    /// Quota: the CPU of all placed runners together, in thousandths of a core; 0 = no limit.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub max_cpu_milli: u64,
    /// Quota: the memory of all placed runners together; 0 = no limit.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub max_memory_bytes: u64,
    /// The default time zone of its budgets and schedules; empty = none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    /// The content of the project's `.stratavore.yaml`, as of the last launch in its directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// The minimum isolation of the project's runners: whether they must run under a separate Unix account for each person.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub isolation: Isolation,
}
