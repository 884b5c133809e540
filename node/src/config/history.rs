//! The `history` section of the configuration: how many events the cluster keeps in its replicated event log. The cluster can
//! also be configured to export the events to Postgres and RabbitMQ.

use serde::{Deserialize, Serialize};
use stratavore_model::event::history::EVENT_BYTES_MAX;

use crate::config::Problem;

/// The event log is trimmed in whole segments of 1024 events, so a lower limit could not be met.
const KEEP_EVENTS_MIN: u64 = 1024;
/// The event log is also trimmed when its size exceeds `backlog_bytes_max`. It would reach that size before it held more events
/// than this, so a higher limit would have no effect.
const KEEP_EVENTS_MAX: u64 = 100_000_000;
/// A longer history belongs in Postgres.
const KEEP_DAYS_MAX: u64 = 366;

/// This is room for a few segments. With a lower limit, the segment that is being written could reach the limit by itself.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// The backlog (the events that wait for export) needs an upper limit because every node keeps it on disk.
const BACKLOG_BYTES_MAX: u64 = 1 << 40;

/// Section `history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct History {
    /// The maximum number of events that are kept.
    pub keep_events: u64,
    /// The maximum number of days for which an event is kept.
    pub keep_days: u64,
    /// Postgres can lose recent transactions in a failover, and the lost events must then be exported again (rule P27 in
    /// docs/internals/protocol.md). So the event log keeps the exported events that are at most this many seconds older than the last
    /// exported event.
    pub recovery_window_seconds: u64,
    /// The maximum size of the events that wait for export to Postgres or, if Postgres is not configured, to RabbitMQ. At half of
    /// this size the cluster raises an alarm, and at three quarters it refuses requests to launch programs on its hosts (rule P26).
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
        let out_of_bounds = bounds.into_iter().filter(|(_, value, min, max)| !(min..=max).contains(&value));
        out_of_bounds
            .map(|(key, value, min, max)| {
                Problem::new(key, format!("{value} is not between {min} and {max}"))
            })
            .collect()
    }
}
