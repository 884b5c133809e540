//! Decides when the leader trims the replicated state (rule P26 in docs/internals/protocol.md). A trim deletes old events, the records of
//! ended runners, and the ids of old requests, which were kept to recognise retries.
//!
//! This file does no I/O and reads no clock, so that the simulation tests can run the same code. Time is passed in as a
//! [`Moment`]: the duration since some fixed point.

use std::time::Duration;

use stratavore_model::State;
use stratavore_model::command::Trim;

use crate::leader::lease::Moment;

/// A routine trim is due after this time, provided that the Raft log has new entries.
const TRIM_INTERVAL: Duration = Duration::from_secs(3600);

/// A routine trim is also due after this many new Raft entries.
const ENTRIES_PER_TRIM: u64 = 20_000;

/// Decides when the next trim is due, based on this leader's latest trim.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrimSchedule {
    /// The time and the Raft index of the latest trim.
    last_trim: Option<(Moment, u64)>,
}

impl TrimSchedule {
    /// How often the leader calls [`Self::is_due`].
    pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);

    /// Whether a trim is due. `state` is the replicated state as of the Raft index `applied_index`.
    ///
    /// Besides the routine trims, a trim is due while the state has too many request ids or ended runners, or ones that are too
    /// old. Deleting them can take several trims, because each trim deletes a bounded number of rows.
    #[must_use]
    pub fn is_due(&self, now: Moment, applied_index: u64, state: &State) -> bool {
        let Some((last_time, last_index)) = self.last_trim else { return true };
        let new_entries = applied_index.saturating_sub(last_index);
        let is_routine_due = new_entries >= ENTRIES_PER_TRIM
            || (new_entries > 0 && now.saturating_sub(last_time) >= TRIM_INTERVAL);
        is_routine_due || Trim::is_due(state)
    }

    /// The time since the last trim, or 0 before the first. The leader puts this time into the [`Trim`] command.
    ///
    /// A jump of the wall clock must not make all data expire at once (rule P4). So the state has a separate clock for measuring
    /// the age of data. Each trim advances that clock by at most a fixed multiple of the time since the last trim.
    #[must_use]
    pub fn elapsed_ms(&self, now: Moment) -> u64 {
        let elapsed = self.last_trim.map_or(Duration::ZERO, |(last_time, _)| now.saturating_sub(last_time));
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that the trim decided at `now` was committed at `index`.
    pub const fn record_trim(&mut self, now: Moment, index: u64) {
        self.last_trim = Some((now, index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_is_due_at_the_start_after_many_entries_and_after_an_hour_with_any_new_entry() {
        let (state, hour) = (State::new(), Duration::from_secs(3600));
        let mut schedule = TrimSchedule::default();
        assert!(schedule.is_due(hour, 7, &state));
        assert_eq!(schedule.elapsed_ms(hour), 0);
        schedule.record_trim(hour, 8);
        assert!(!schedule.is_due(90 * hour, 8, &state), "no entry since the last trim");
        assert!(!schedule.is_due(hour, 8 + ENTRIES_PER_TRIM - 1, &state));
        assert!(schedule.is_due(hour, 8 + ENTRIES_PER_TRIM, &state));
        assert!(schedule.is_due(2 * hour, 9, &state));
        assert_eq!(schedule.elapsed_ms(2 * hour), 3_600_000);
    }
}
