//! A project as the replicated state stores it. A project is a named group of runners. It gives its runners a default directory
//! and a default command, and limits them with quotas.

use serde::Serialize;

use crate::id::ProjectName;
use crate::runner::isolation::Isolation;
use crate::time::Millis;

/// The default for [`ProjectRecord::max_runners`].
pub const MAX_RUNNERS_DEFAULT: u32 = 5;

/// The largest allowed `max_runners`. It is ten times the 10,000 sessions that a cluster is designed for, so a higher value is
/// almost certainly a typo.
pub const MAX_RUNNERS_LIMIT: u32 = 100_000;

/// The largest [`ProjectRecord::weight`].
pub const WEIGHT_MAX: u32 = 1000;

/// A project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProjectRecord {
    pub name: ProjectName,
    /// The directory on the hosts in which the project's runners start, unless the user names another directory. Only a
    /// project with a repository can leave it empty.
    pub path: String,
    /// The default command. If it is empty, the host's `$SHELL` runs.
    pub command: Vec<String>,
    /// Quota: the maximum number of runners that run at the same time. Further runners wait.
    pub max_runners: u32,
    pub created_at: Millis,
    /// How many runner names of the form `<project>-<n>` have been generated, or skipped after a recovery.
    pub names_given: u64,
    /// The name of the coding agent (Claude Code, Codex, ...) that the project's sessions run. If it is empty, the coding agent
    /// is inferred from the command.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// The project's share of a fully used cluster, relative to other projects. 0 counts as 1.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub weight: u32,
    /// When one of the project's runners was last assigned to a host, rounded down to the minute. The scheduler uses it to tell
    /// how long the project has been waiting for its next assignment. The field stays 0 until the cluster version is raised to
    /// 6.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub served_at: Millis,
    /// Quota: the total CPU of the project's runners that are assigned to hosts, in thousandths of a core. 0 means no limit.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub max_cpu_milli: u64,
    /// Quota: the total memory of the project's runners that are assigned to hosts. 0 means no limit.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub max_memory_bytes: u64,
    /// The default time zone for the project's spending budgets and scheduled launches. It is empty if none is set.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    /// The content of the project's settings file `.stratavore.yaml`, as it was when a runner was last launched in the project's
    /// directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// The minimum isolation of the project's runners.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub isolation: Isolation,
    /// `None` until somebody changes them; see [`Self::sandbox_rules`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<Box<crate::runner::sandbox::SandboxRules>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<crate::repository::ProjectRepository>>,
    /// Whether its coding agents are told of their [`crate::session::overlap::Overlap`]s.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub tells_overlaps: bool,
    /// Whether its sandboxed tasks get [`crate::session::assessment::Evidence`].
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub gathers_evidence: bool,
    /// The profile that gives them a second opinion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reviewer: Option<String>,
    /// Whether its tasks get a sandbox only if their launch asks for one. Nodes set it only from cluster version 11 on.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub unsandboxed_tasks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Box<crate::setup::ProjectSetup>>,
    /// Like the next two, it matters only to [`crate::migration`].
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub needs_test_reports: bool,
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub needs_check_port: bool,
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub needs_services: bool,
}
