//! One finding of `doctor`.

use serde::Serialize;

/// How a check came out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckStatus {
    Ok,
    Warn,
    Fail,
}

/// One check.
#[derive(Debug, Serialize)]
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) verdict: CheckStatus,
    pub(crate) detail: String,
    pub(crate) next: Option<String>,
}

impl Check {
    /// All is well.
    pub(crate) fn ok(name: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Ok, detail: detail.into(), next: None }
    }

    /// It works, but is degraded.
    pub(crate) fn warn(name: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Warn, detail: detail.into(), next: Some(next.into()) }
    }

    /// It does not work.
    pub(crate) fn fail(name: impl Into<String>, detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckStatus::Fail, detail: detail.into(), next: Some(next.into()) }
    }
}
