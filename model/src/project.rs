//! Projects: a name, a default command and a quota.

use serde::Serialize;

use crate::id::ProjectName;
use crate::isolation::Isolation;
use crate::time::Millis;

/// Live runners of a project unless its creator says otherwise.
pub const MAX_RUNNERS_DEFAULT: u32 = 5;

/// A quota above this is a typo: the largest farm aimed at holds ten thousand sessions.
pub const MAX_RUNNERS_LIMIT: u32 = 100_000;

/// Of a project.
pub const WEIGHT_MAX: u32 = 1000;

/// A project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProjectRecord {
    pub name: ProjectName,
    /// Directory on the hosts where its runners start, unless a launch says another.
    pub path: String,
    /// Empty: the host's `$SHELL`.
    pub command: Vec<String>,
    /// Quota: this many runners are admitted at a time; the others wait.
    pub max_runners: u32,
    pub created_at: Millis,
    /// Counts the names `<project>-<n>` given so far.
    pub names_given: u64,
    /// The adapter of its sessions; empty = inferred from the command.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// Its share of a full farm, relative to other projects; 0 = 1.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub weight: u32,
    /// When a runner of it was last placed, to the minute. 0 before cluster version 6.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub served_at: Millis,
    /// Quotas of its placed runners together; 0 = none.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub max_cpu_milli: u64,
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub max_memory_bytes: u64,
    /// The default time zone of its budgets and schedules; empty = none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    /// The project file, as of the last launch in its directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// The minimum isolation of its launches.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub isolation: Isolation,
}
