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

/// What follows the outcome in the first line of a result.
#[must_use]
pub fn with_known_failures(count: u64) -> String {
    match count {
        0 => String::new(),
        1 => ", with 1 known failure".into(),
        _ => format!(", with {count} known failures"),
    }
}
