//! The results of CI, as they are on every forge.

use std::fmt;

/// What tells a job from the others on a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey {
    /// The workflow's file or the reporting app, since two workflows can have one name.
    pub source: Option<String>,
    pub workflow: Option<String>,
    pub name: String,
    pub event: Option<String>,
}

impl JobKey {
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.workflow.iter().try_for_each(|workflow| write!(f, "{workflow} / "))?;
        f.write_str(&self.name)?;
        self.event.iter().try_for_each(|event| write!(f, " ({event})"))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiJob {
    pub key: JobKey,
    /// Differs when it has run again.
    pub attempt: u64,
    pub state: CiState,
    pub summary: Option<String>,
    pub url: Option<String>,
    pub log: Option<LogSource>,
    /// The run of its workflow, if the forge can repeat that.
    pub run: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CiState {
    #[default]
    Running,
    Passed,
    /// It has not run, because of a condition.
    Skipped,
    Failed,
    /// On GitHub, also one that has exceeded its time limit.
    Cancelled,
    /// A person must allow it to run.
    Blocked,
    Unreadable,
}

/// What the forge makes of a branch's definition of CI, with the rights of the login.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiDefinition {
    /// Why no job can start.
    pub error: Option<String>,
    /// It may leave jobs out of a draft without a trace.
    pub depends_on_draft: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogSource {
    Job(u64),
    /// The annotations of a check run.
    Annotations(u64),
    /// By the numbers in the address of a job's page. That takes no token.
    Page {
        run: u64,
        job: u64,
    },
}
