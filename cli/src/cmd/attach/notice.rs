//! The notices that an attachment shows the user over the last line.

use tokio::time::Instant;

/// What covers the last line.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notice {
    Greeting {
        until: Instant,
    },
    Passing {
        until: Instant,
    },
    /// Until the connection is back.
    Lost,
}

impl Notice {
    pub(super) fn until(self) -> Option<Instant> {
        match self {
            Self::Greeting { until } | Self::Passing { until } => Some(until),
            Self::Lost => None,
        }
    }
}

/// Typed input that is not being delivered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unread {
    pub(super) since: Instant,
    pub(super) said: bool,
}
