//! The result of one check that `stratavore doctor` runs.

use serde::Serialize;

/// Whether a check passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckStatus {
    Ok,
    Warn,
    Fail,
}

/// The result of one check: what was checked, what was found, and what the user should do about it.
#[derive(Debug, Serialize)]
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) verdict: CheckStatus,
    pub(crate) detail: String,
    /// The suggested next step.
    pub(crate) next: Option<String>,
}

impl Check {
    /// A check that passed.
    pub(crate) fn ok(name: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Ok, detail: detail.into(), next: None }
    }

    /// A check that found something that works only in part.
    pub(crate) fn warn(name: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Warn, detail: detail.into(), next: Some(next.into()) }
    }

    /// A check that found something broken.
    pub(crate) fn fail(name: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Fail, detail: detail.into(), next: Some(next.into()) }
    }
}
