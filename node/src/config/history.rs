//! `history`: how much of the event log the cluster itself keeps.

use serde::{Deserialize, Serialize};
use stratavore_model::history::EVENT_BYTES_MAX;

use crate::config::Problem;

/// The event log is cut in segments of 1024, so fewer could never be reached.
const KEEP_EVENTS_MIN: u64 = 1024;
/// Above it the bound on bytes is the one that counts.
const KEEP_EVENTS_MAX: u64 = 100_000_000;
/// A year; longer is what Postgres is for.
const KEEP_DAYS_MAX: u64 = 366;

/// A few segments of the event log: below it, the events being written would already reach the limit.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// Every node holds them on its disk.
const BACKLOG_BYTES_MAX: u64 = 1 << 40;

/// Section `history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct History {
    /// Events kept, whichever of the two is less.
    pub keep_events: u64,
    /// See `keep_events`.
    pub keep_days: u64,
    /// P27: never less than this is kept before the last projected event, so that a database that was set back by its
    /// own recovery finds what it lost.
    pub recovery_window_seconds: u64,
    /// P26: bytes of events that may wait for Postgres, or without it for the broker. At half of it there is an alarm, at
    /// three quarters launches are refused.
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
