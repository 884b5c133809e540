//! What the checks say about some files. The state machine, the hosts and the clients all use this one type, and store it as a word.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CheckStatus {
    /// There are no checks.
    NotNeeded,
    /// No report says. Also stands for a word of a later release.
    #[default]
    Unknown,
    Missing,
    /// The checks have only run on other files, with other commands, or with excuses from another base.
    Outdated,
    Running,
    /// The coding agent has been told of a failure.
    Fixing,
    Passed,
    Failed,
    /// Something fails, but none of it counts against the task.
    FailsOnBase,
}

impl CheckStatus {
    const ALL: [Self; 9] = [
        Self::NotNeeded,
        Self::Unknown,
        Self::Missing,
        Self::Outdated,
        Self::Running,
        Self::Fixing,
        Self::Passed,
        Self::Failed,
        Self::FailsOnBase,
    ];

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

    /// The word in a run's own report, which is empty until its checks have begun.
    #[must_use]
    pub const fn as_report_word(self) -> &'static str {
        match self {
            Self::Unknown => "",
            known => known.as_str(),
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Self {
        Self::ALL.into_iter().find(|status| status.as_str() == word).unwrap_or_default()
    }

    /// For the report of a run on files that have checks: if it says nothing, they have not run.
    #[must_use]
    pub const fn or_missing(self) -> Self {
        match self {
            Self::Unknown => Self::Missing,
            known => known,
        }
    }

    /// Whether the files have checks that have yet to run.
    #[must_use]
    pub const fn is_due(self) -> bool {
        matches!(self, Self::Missing | Self::Outdated)
    }
}

#[cfg(test)]
mod tests {
    use super::CheckStatus;

    #[test]
    fn both_kinds_of_word_are_read_back() {
        for status in CheckStatus::ALL {
            assert_eq!(CheckStatus::parse(status.as_str()), status);
            assert_eq!(CheckStatus::parse(status.as_report_word()), status);
        }
        assert_eq!(CheckStatus::parse("of a later release"), CheckStatus::Unknown);
    }
}
