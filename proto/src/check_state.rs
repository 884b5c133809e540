//! The states of a run's checks. Messages carry them as words, which this type reads and writes.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CheckState {
    /// Also stands for a word of a later release.
    #[default]
    NotRun,
    Running,
    /// The coding agent has been told of a failure.
    Fixing,
    Passed,
    Failed,
    /// Something fails, but none of it counts against the task.
    FailsOnBase,
}

impl CheckState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotRun => "",
            Self::Running => "running",
            Self::Fixing => "fixing",
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::FailsOnBase => "fails_on_base",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Self {
        [Self::Running, Self::Fixing, Self::Passed, Self::Failed, Self::FailsOnBase]
            .into_iter()
            .find(|state| state.as_str() == word)
            .unwrap_or_default()
    }
}

impl crate::v1::CheckReport {
    #[must_use]
    pub fn state(&self) -> CheckState {
        CheckState::parse(&self.state)
    }

    #[must_use]
    pub fn known_failures(&self) -> u64 {
        self.tests
            .iter()
            .filter_map(|tests| tests.verdicts.get("known_failure").copied())
            .fold(0, u64::saturating_add)
    }
}

/// What the checks say about the newest files of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CheckStatus {
    /// The session has no checks.
    NotNeeded,
    /// Its host does not say. Also stands for a word of a later release.
    #[default]
    Unknown,
    Missing,
    /// The checks have only run on other files, with other commands, or with excuses from another base.
    Outdated,
    Running,
    Fixing,
    Passed,
    Failed,
    FailsOnBase,
}

impl CheckStatus {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotNeeded => "none",
            Self::Unknown => "unknown",
            Self::Missing => "missing",
            Self::Outdated => "outdated",
            Self::Running => "running",
            Self::Fixing => "fixing",
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::FailsOnBase => "fails_on_base",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Self {
        use CheckStatus::{Failed, FailsOnBase, Fixing, Missing, NotNeeded, Outdated, Passed, Running};
        let known = [NotNeeded, Missing, Outdated, Running, Fixing, Passed, Failed, FailsOnBase];
        known.into_iter().find(|status| status.as_str() == word).unwrap_or_default()
    }

    /// Whether the files have checks that have yet to run.
    #[must_use]
    pub const fn is_due(self) -> bool {
        matches!(self, Self::Missing | Self::Outdated)
    }
}

impl From<CheckState> for CheckStatus {
    fn from(state: CheckState) -> Self {
        match state {
            CheckState::NotRun => Self::Missing,
            CheckState::Running => Self::Running,
            CheckState::Fixing => Self::Fixing,
            CheckState::Passed => Self::Passed,
            CheckState::Failed => Self::Failed,
            CheckState::FailsOnBase => Self::FailsOnBase,
        }
    }
}

impl crate::v1::SessionChange {
    #[must_use]
    pub fn check_status(&self) -> CheckStatus {
        CheckStatus::parse(&self.checks)
    }
}

/// What follows the outcome in the first line of a result.
#[must_use]
pub fn with_warnings(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => ", with 1 warning".into(),
        _ => format!(", with {count} warnings"),
    }
}

/// What follows the outcome in the first line of a result.
#[must_use]
pub fn with_known_failures(count: u64) -> String {
    match count {
        0 => String::new(),
        1 => ", with 1 known failure".into(),
        _ => format!(", with {count} known failures"),
    }
}
