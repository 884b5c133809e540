//! Decides when to trim (P26), without I/O and without a clock.

use std::time::Duration;

use stratavore_model::State;
use stratavore_model::command::Trim;

use crate::leader::lease::Moment;

/// Without pressure, trimming by age happens this often.
const BY_AGE: Duration = Duration::from_secs(3600);

/// This many entries bring enough events, ended runners and request ids to be worth a trim.
const BY_ENTRIES: u64 = 20_000;

/// The trims of one leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct Trimming {
    /// When it trimmed last, and at which applied index.
    last: Option<(Moment, u64)>,
}

impl Trimming {
    /// How often the limits are checked.
    pub const LOOK: Duration = Duration::from_secs(2);

    /// Whether a trim is due: `applied` entries have led to `state`. True until everything is within its limits, since one entry removes
    /// a bounded number of rows, and permanently false in an idle cluster.
    #[must_use]
    pub fn is_due(&self, now: Moment, applied: u64, state: &State) -> bool {
        let Some((when, at)) = self.last else { return true };
        let come = applied.saturating_sub(at);
        let much = come >= BY_ENTRIES || (come > 0 && now.saturating_sub(when) >= BY_AGE);
        much || Trim::is_due(state)
    }

    /// Time since the last trim, which limits deletion by age (P4).
    #[must_use]
    pub fn elapsed_ms(&self, now: Moment) -> u64 {
        let elapsed = self.last.map_or(Duration::ZERO, |(when, _)| now.saturating_sub(when));
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// The trim that was decided at `now` was committed at `index`.
    pub const fn done(&mut self, now: Moment, index: u64) {
        self.last = Some((now, index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_trims_first_then_by_load_or_by_the_hour_and_never_without_news() {
        let (state, hour) = (State::new(), Duration::from_secs(3600));
        let mut trimming = Trimming::default();
        assert!(trimming.is_due(hour, 7, &state));
        assert_eq!(trimming.elapsed_ms(hour), 0);
        trimming.done(hour, 8);
        assert!(!trimming.is_due(90 * hour, 8, &state), "nothing has come since");
        assert!(!trimming.is_due(hour, 8 + BY_ENTRIES - 1, &state));
        assert!(trimming.is_due(hour, 8 + BY_ENTRIES, &state));
        assert!(trimming.is_due(2 * hour, 9, &state));
        assert_eq!(trimming.elapsed_ms(2 * hour), 3_600_000);
    }
}
