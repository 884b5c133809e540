//! Computes how far the cluster's event log may be trimmed while its events are copied to Postgres (rule P27
//! in docs/protocol.md). Nothing after the *cursor*, the last event in Postgres, may be trimmed. A *keep
//! window* before the cursor stays too, in case Postgres loses recent transactions.

use stratavore_model::command::EventRetention;
use stratavore_model::{EventId, Millis, SegmentRecord, State};

/// Limits that trim nothing, since 0 disables a limit.
pub(crate) const NOTHING: EventRetention = EventRetention { age_ms: 0, count: 0, bytes: 0 };

/// The position of the cursor. An event is *projected* once it has been copied to Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Projected {
    /// The last event in Postgres.
    pub(crate) upto: EventId,
    /// The timestamp of that event.
    pub(crate) at: Millis,
}

/// Which events to keep although Postgres has them: at most `count`, and none older than `age_ms`. The events
/// of the last `recovery_ms` are kept in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeepWindow {
    pub(crate) age_ms: u64,
    pub(crate) count: u64,
    pub(crate) recovery_ms: u64,
}

/// The limits for the next trim. The state machine trims while any limit is exceeded, so each limit alone
/// must spare every event that has to stay.
pub(crate) fn limits(state: &State, projected: Option<Projected>, keep: KeepWindow) -> EventRetention {
    let Some(projected) = projected else { return NOTHING };
    let now = state.now();
    // The log is trimmed in whole segments, which are runs of consecutive events.
    let segments: Vec<SegmentRecord> = state.segments().copied().collect();
    let count_of = |stays: &dyn Fn(&SegmentRecord) -> bool| -> u64 {
        segments.iter().filter(|segment| stays(segment)).map(|segment| u64::from(segment.count)).sum()
    };
    let after_cursor = count_of(&|segment| segment.last > projected.upto);
    let recent = count_of(&|segment| segment.newest >= now.minus(keep.recovery_ms));
    let cursor_age_ms = now.since(projected.at).saturating_add(1);
    EventRetention {
        age_ms: keep.age_ms.max(keep.recovery_ms).max(cursor_age_ms),
        count: after_cursor.saturating_add(keep.count).max(recent),
        // No byte limit is needed: the count bounds the size, and the state machine has a limit of its own
        // (rule P26).
        bytes: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{ClockRecord, DAY_MS, Row};

    const SEGMENT_EVENTS: u32 = 1024;
    const KEEP: KeepWindow = KeepWindow { age_ms: 7 * DAY_MS, count: 2048, recovery_ms: 3_600_000 };

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    /// A state with this many segments, one per hour. Each Raft entry has one event. The clock is an hour past the newest segment.
    fn state(segments: u64) -> State {
        let size = u64::from(SEGMENT_EVENTS);
        let rows = (0..segments).map(|n| {
            Row::Segment(SegmentRecord {
                first: id(n * size + 1),
                last: id((n + 1) * size),
                count: SEGMENT_EVENTS,
                bytes: 100 * size,
                newest: Millis((n + 1) * 3_600_000),
                chain: None,
            })
        });
        let now = Millis((segments + 1) * 3_600_000 + 1);
        let clock = Row::Clock(ClockRecord { now, age: now, ..ClockRecord::default() });
        State::from_rows(rows.chain([clock]))
    }

    /// The first event that the state machine would keep under `bounds`.
    fn first_kept(state: &State, bounds: EventRetention) -> EventId {
        let mut left = state.event_totals().count;
        // The cluster has a separate clock for deleting old data.
        let age_clock = state.clock().age;
        let mut segments = state.segments();
        loop {
            let segment = segments.next().unwrap();
            let old = bounds.age_ms != 0 && segment.newest < age_clock.minus(bounds.age_ms);
            if !(old || (bounds.count != 0 && left > bounds.count)) {
                return segment.first;
            }
            left -= u64::from(segment.count);
        }
    }

    /// A cursor at the end of the given segment, counted from 1.
    fn projected(segment: u64) -> Option<Projected> {
        Some(Projected { upto: id(segment * u64::from(SEGMENT_EVENTS)), at: Millis(segment * 3_600_000) })
    }

    #[test]
    fn p27_no_event_after_the_cursor_is_trimmed() {
        let state = state(400);
        for segment in [0, 1, 100, 399, 400] {
            let bounds = limits(&state, projected(segment), KEEP);
            let kept = first_kept(&state, bounds);
            let after_cursor = segment * u64::from(SEGMENT_EVENTS) + 1;
            assert!(kept.index <= after_cursor, "cursor {segment}: {kept} is the first");
        }
    }

    #[test]
    fn p27_what_is_projected_is_cut_up_to_the_keep_window() {
        let state = state(400);
        // The count limit keeps two segments.
        let bounds = limits(&state, projected(400), KeepWindow { age_ms: 365 * DAY_MS, ..KEEP });
        assert_eq!(first_kept(&state, bounds), id(398 * 1024 + 1));
        // Ten hours by age: now is an hour after the newest.
        let window = KeepWindow { age_ms: 10 * 3_600_000, count: u64::MAX, ..KEEP };
        assert_eq!(first_kept(&state, limits(&state, projected(400), window)), id(391 * 1024 + 1));
    }

    #[test]
    fn p27_the_recovery_window_stays_however_many_events_it_holds() {
        let state = state(400);
        let window = KeepWindow { recovery_ms: 24 * 3_600_000, ..KEEP };
        let kept = first_kept(&state, limits(&state, projected(400), window));
        assert!(kept.index <= 378 * 1024 + 1, "{kept}");
    }

    #[test]
    fn p27_without_a_known_cursor_nothing_is_cut() {
        let state = state(3);
        assert_eq!(limits(&state, None, KEEP), NOTHING);
        assert_eq!(first_kept(&state, NOTHING), id(1));
    }
}
