//! The state of the short notices that `stratavore attach` draws over the last line of the terminal.

use tokio::time::Instant;

/// The kind of notice that is shown, which determines when it disappears.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notice {
    /// Says how to detach. It disappears at `until`, or earlier if the user types or the runner writes a lot of output.
    Greeting { until: Instant },
    /// Any other notice that disappears after a time.
    Timed { until: Instant },
    /// Says that the connection is lost. It stays until the connection is back.
    ConnectionLost,
}

impl Notice {
    /// When the notice disappears by itself, if it does.
    pub(super) fn expires_at(self) -> Option<Instant> {
        match self {
            Self::Greeting { until } | Self::Timed { until } => Some(until),
            Self::ConnectionLost => None,
        }
    }
}

/// Tracks typed input that has not reached the runner, so that the user is warned if it stays undelivered.
#[derive(Debug, Clone, Copy)]
pub(super) struct StalledInput {
    /// When the input began to wait.
    pub(super) since: Instant,
    pub(super) is_warning_shown: bool,
}
