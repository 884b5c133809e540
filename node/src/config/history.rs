//! The `history` section of the configuration: how many events the cluster keeps in its own replicated event
//! log.

use serde::{Deserialize, Serialize};
use stratavore_model::history::EVENT_BYTES_MAX;

use crate::config::Problem;

/// The event log is trimmed in whole segments of 1024 events, so a lower limit could not be met.
const KEEP_EVENTS_MIN: u64 = 1024;
/// With more events, the log's limit in bytes would always be reached first.
const KEEP_EVENTS_MAX: u64 = 100_000_000;
/// A longer history belongs in Postgres.
const KEEP_DAYS_MAX: u64 = 366;

/// A few segments of the event log. With less, the events being written would alone reach the limit.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// Every node keeps the backlog, the events that wait for delivery, on its disk.
const BACKLOG_BYTES_MAX: u64 = 1 << 40;

/// Section `history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct History {
    /// The most events that are kept.
    pub keep_events: u64,
    /// The most days for which an event is kept.
    pub keep_days: u64,
    /// Events that Postgres already has are still kept if they are at most this much older than the last
    /// copied event. They can then be copied again if Postgres loses recent transactions in a failover
    /// (rule P27 in docs/protocol.md).
    pub recovery_window_seconds: u64,
    /// The most bytes of events that may wait for delivery to Postgres or, without Postgres, to RabbitMQ.
    /// Half of this raises an alarm, and at three quarters launches are refused (rule P26).
    pub backlog_bytes_max: u64,
}

impl Default for History {
    fn default() -> Self {
        Self {
            keep_events: 1_000_000,
            keep_days: 7,
            recovery_window_seconds: 3600,
            backlog_bytes_max: EVENT_BYTES_MAX,
        }
    }
}

impl History {
    pub(crate) fn validate(&self) -> Vec<Problem> {
        let bounds = [
            ("history.keep_events", self.keep_events, KEEP_EVENTS_MIN, KEEP_EVENTS_MAX),
            ("history.keep_days", self.keep_days, 1, KEEP_DAYS_MAX),
            ("history.recovery_window_seconds", self.recovery_window_seconds, 0, KEEP_DAYS_MAX * 86_400),
            ("history.backlog_bytes_max", self.backlog_bytes_max, BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX),
        ];
        let wrong = bounds.into_iter().filter(|(_, value, min, max)| !(min..=max).contains(&value));
        wrong
            .map(|(key, value, min, max)| {
                Problem::new(key, format!("{value} is not between {min} and {max}"))
            })
            .collect()
    }
}
