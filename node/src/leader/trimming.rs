//! Decides when the leader trims the replicated state, that is, deletes old events, ended runners and the ids of old
//! requests (rule P26 in docs/protocol.md). There is no I/O and no clock here, so the simulation tests run the same code. Time is passed
//! in as a [`Moment`]: the duration since some fixed point.

use std::time::Duration;

use stratavore_model::State;
use stratavore_model::command::Trim;

use crate::leader::lease::Moment;

/// The interval between trims in a cluster with little activity.
const TRIM_INTERVAL: Duration = Duration::from_secs(3600);

/// A trim is also due after this many Raft entries.
const ENTRIES_PER_TRIM: u64 = 20_000;

/// Remembers the latest trim of one leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct Trimming {
    /// The time and the Raft index of the latest trim.
    last: Option<(Moment, u64)>,
}

impl Trimming {
    /// How often the leader calls [`Self::is_due`].
    pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);

    /// Whether a trim is due, given `state` at the Raft index `applied`. One trim deletes a bounded number of
    /// rows, so this stays true until every table is within its limit. In an idle cluster it then stays
    /// false.
    #[must_use]
    pub fn is_due(&self, now: Moment, applied: u64, state: &State) -> bool {
        let Some((last_time, last_index)) = self.last else { return true };
        let new_entries = applied.saturating_sub(last_index);
        let is_routine_due = new_entries >= ENTRIES_PER_TRIM
            || (new_entries > 0 && now.saturating_sub(last_time) >= TRIM_INTERVAL);
        is_routine_due || Trim::is_due(state)
    }

    /// The time since the last trim. The state machine uses it to limit deletion by age, so that a jump of
    /// the wall clock cannot expire everything (rule P4).
    #[must_use]
    pub fn elapsed_ms(&self, now: Moment) -> u64 {
        let elapsed = self.last.map_or(Duration::ZERO, |(last_time, _)| now.saturating_sub(last_time));
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that the trim decided at `now` was committed at `index`.
    pub const fn record_trim(&mut self, now: Moment, index: u64) {
        self.last = Some((now, index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_is_due_at_first_and_then_after_many_entries_or_an_hour_with_entries() {
        let (state, hour) = (State::new(), Duration::from_secs(3600));
        let mut trimming = Trimming::default();
        assert!(trimming.is_due(hour, 7, &state));
        assert_eq!(trimming.elapsed_ms(hour), 0);
        trimming.record_trim(hour, 8);
        assert!(!trimming.is_due(90 * hour, 8, &state), "no entry since the last trim");
        assert!(!trimming.is_due(hour, 8 + ENTRIES_PER_TRIM - 1, &state));
        assert!(trimming.is_due(hour, 8 + ENTRIES_PER_TRIM, &state));
        assert!(trimming.is_due(2 * hour, 9, &state));
        assert_eq!(trimming.elapsed_ms(2 * hour), 3_600_000);
    }
}
