//! The result of one check that `stratavore doctor` runs.

use serde::Serialize;

use crate::remedy::Advice;

/// Whether a check passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckVerdict {
    Ok,
    Warn,
    Fail,
}

/// The result of one check.
#[derive(Debug, Serialize)]
pub(crate) struct Check {
    /// What was checked.
    pub(crate) name: String,
    pub(crate) verdict: CheckVerdict,
    /// What was found.
    pub(crate) detail: String,
    /// The next step that the user should take; `None` if the check passed.
    pub(crate) next: Option<Advice>,
}

impl Check {
    /// A check that passed.
    pub(crate) fn ok(name: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckVerdict::Ok, detail: detail.into(), next: None }
    }

    /// A check that found something that works only in part.
    pub(crate) fn warn(name: impl Into<String>, detail: impl Into<String>, next: impl Into<Advice>) -> Self {
        Self {
            name: name.into(),
            verdict: CheckVerdict::Warn,
            detail: detail.into(),
            next: Some(next.into()),
        }
    }

    /// A check that found something broken.
    pub(crate) fn fail(name: impl Into<String>, detail: impl Into<String>, next: impl Into<Advice>) -> Self {
        Self {
            name: name.into(),
            verdict: CheckVerdict::Fail,
            detail: detail.into(),
            next: Some(next.into()),
        }
    }
}
