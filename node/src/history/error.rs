//! What stands between the cluster and a server, said so that somebody can act on it. Never contains a password.

use std::fmt;

/// A problem with Postgres or RabbitMQ, and what to do about it. The cluster runs on either way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryError {
    pub(crate) what: String,
    pub(crate) next: String,
    /// Waiting does not help: somebody has to decide.
    pub(crate) stalled: bool,
}

impl HistoryError {
    pub(crate) fn new(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), next: next.into(), stalled: false }
    }

    /// One that only a person ends.
    pub(crate) fn stalled(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { stalled: true, ..Self::new(what, next) }
    }
}

impl fmt::Display for HistoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.next)
    }
}
