//! Errors from Postgres and RabbitMQ, which receive the cluster's event history. The errors are worded so that an operator can
//! act on them, and never contain a password.

use std::fmt;

/// A problem with Postgres or RabbitMQ, and what to do about it. The cluster keeps running despite it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryError {
    /// What went wrong.
    pub(crate) what: String,
    /// What the operator should do next.
    pub(crate) next: String,
    /// Whether retrying cannot help, so that an operator must act.
    pub(crate) needs_operator: bool,
}

impl HistoryError {
    pub(crate) fn new(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), next: next.into(), needs_operator: false }
    }

    /// An error that only an operator can resolve.
    pub(crate) fn needing_operator(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { needs_operator: true, ..Self::new(what, next) }
    }
}

impl fmt::Display for HistoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.next)
    }
}
