//! Reads what messages say about checks.

pub use stratavore_check_status::CheckStatus;

impl crate::v1::CheckReport {
    #[must_use]
    pub fn state(&self) -> CheckStatus {
        CheckStatus::parse(&self.state)
    }

    #[must_use]
    pub fn known_failures(&self) -> u64 {
        self.tests
            .iter()
            .filter_map(|tests| tests.verdicts.get("known_failure").copied())
            .fold(0, u64::saturating_add)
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
