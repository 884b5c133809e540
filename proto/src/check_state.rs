//! Reads what messages say about checks.

pub use stratavore_check_status::CheckStatus;

impl crate::v1::CheckReport {
    #[must_use]
    pub fn state(&self) -> CheckStatus {
        CheckStatus::parse(&self.state)
    }
}

impl crate::v1::SessionChange {
    #[must_use]
    pub fn check_status(&self) -> CheckStatus {
        CheckStatus::parse(&self.checks)
    }
}

impl crate::v1::Proof {
    /// What follows a successful outcome in the first line of a result.
    #[must_use]
    pub fn after_outcome(&self) -> String {
        if self.text.is_empty() { String::new() } else { format!(", {}", self.text) }
    }
}

/// What follows any other outcome.
#[must_use]
pub fn with_warnings(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => ", with 1 warning".into(),
        _ => format!(", with {count} warnings"),
    }
}
