//! Projects: a name, a default command and a quota.

use serde::Serialize;

use crate::id::ProjectName;
use crate::isolation::Isolation;
use crate::time::Millis;

/// Live runners of a project unless its creator says otherwise.
pub const MAX_RUNNERS_DEFAULT: u32 = 5;

/// Above this a quota is a typing error: the largest farm aimed at holds ten thousand sessions.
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
    /// Quota: so many runners are admitted at a time, the others wait.
    pub max_runners: u32,
    pub created_at: Millis,
    /// Counts the names `<project>-<n>` given so far.
    pub names_given: u64,
    /// The adapter of its sessions; empty = by the command.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// Its part of a full farm, against that of others; 0 = 1.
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
    /// The default of its budgets and schedules; empty = it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    /// As it was at the last launch in its directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// The least that its launches get.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub isolation: Isolation,
}
