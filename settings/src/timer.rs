//! Fixed waits of the product that a test can shorten. Only debug builds read the variables.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// The longest pause of a host between two attempts to connect.
    Redial,
    /// How long the leader of a restored cluster waits for hosts that the backup does not know. It must outlast a redial.
    ForgottenHosts,
    /// The time between two reports of a host about tokens used.
    UsageReport,
    /// The delay before a task retries after its first transient failure. Later delays are multiples of it.
    FirstRetry,
    /// How long a task may make no progress before it appears in the inbox.
    NoProgress,
    /// The time between two requests that find out whether a usage limit has ended early.
    UsageProbe,
    /// How long a drain waits for a running tool call.
    Drain,
}

impl Timer {
    /// The environment variable that holds the shorter length, in milliseconds.
    #[must_use]
    pub const fn variable(self) -> &'static str {
        match self {
            Self::Redial => "STRATAVORE_TEST_REDIAL_MS",
            Self::ForgottenHosts => "STRATAVORE_TEST_FORGOTTEN_HOSTS_MS",
            Self::UsageReport => "STRATAVORE_TEST_USAGE_REPORT_MS",
            Self::FirstRetry => "STRATAVORE_TEST_FIRST_RETRY_MS",
            Self::NoProgress => "STRATAVORE_TEST_NO_PROGRESS_MS",
            Self::UsageProbe => "STRATAVORE_TEST_USAGE_PROBE_MS",
            Self::Drain => "STRATAVORE_TEST_DRAIN_MS",
        }
    }

    /// Returns `usual`, unless a test has asked for less.
    #[must_use]
    pub fn length(self, usual: Duration) -> Duration {
        let asked = if cfg!(debug_assertions) { std::env::var(self.variable()).ok() } else { None };
        shortened(usual, asked.as_deref())
    }
}

fn shortened(usual: Duration, millis: Option<&str>) -> Duration {
    millis.and_then(|text| text.parse().ok()).map_or(usual, |millis| usual.min(Duration::from_millis(millis)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_can_only_get_shorter() {
        for (asked, millis) in [(None, 8000), (Some("250"), 250), (Some("9000"), 8000), (Some("soon"), 8000)]
        {
            assert_eq!(shortened(Duration::from_secs(8), asked).as_millis(), millis, "{asked:?}");
        }
    }
}
