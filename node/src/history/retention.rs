//! Computes how many old events can be trimmed (deleted) from the cluster's event log while the events are being copied to
//! Postgres (rule P27 in docs/internals/protocol.md). The *cursor* is the last event that Postgres has. Events after the cursor must not
//! be trimmed. Some events before the cursor stay too, in case Postgres loses recent transactions. They form the *keep window*.

use stratavore_model::command::EventRetention;
use stratavore_model::{EventId, Millis, SegmentRecord, State};

/// Limits that trim nothing, since 0 disables a limit.
pub(crate) const NO_LIMITS: EventRetention = EventRetention { age_ms: 0, count: 0, bytes: 0 };

/// The position of the cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PostgresCursor {
    /// The last event in Postgres.
    pub(crate) last_event: EventId,
    /// The timestamp of that event.
    pub(crate) at: Millis,
}

/// Which events to keep even though Postgres has them. These are the last `count` events up to the cursor, except for those
/// older than `age_ms`. In addition, all events of the last `recovery_ms` are kept, so that they can be copied again if
/// Postgres loses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeepWindow {
    pub(crate) age_ms: u64,
    pub(crate) count: u64,
    pub(crate) recovery_ms: u64,
}

/// Returns the limits on age and count for the next trim. `cursor` is `None` if its position is not known.
///
/// The Raft state machine deletes the oldest events for as long as any one limit is exceeded. Each limit must therefore be high
/// enough on its own to protect every event that has to stay.
pub(crate) fn trim_limits(state: &State, cursor: Option<PostgresCursor>, keep: KeepWindow) -> EventRetention {
    let Some(cursor) = cursor else { return NO_LIMITS };
    let now = state.now();
    // The log is trimmed in whole segments, which are runs of consecutive events.
    let segments: Vec<SegmentRecord> = state.segments().copied().collect();
    let count_events = |is_included: &dyn Fn(&SegmentRecord) -> bool| -> u64 {
        segments.iter().filter(|segment| is_included(segment)).map(|segment| u64::from(segment.count)).sum()
    };
    let events_after_cursor = count_events(&|segment| segment.last > cursor.last_event);
    let recent_events = count_events(&|segment| segment.newest >= now.minus(keep.recovery_ms));
    // An age limit above the age of the cursor protects the cursor and all later events.
    let cursor_age_ms = now.since(cursor.at).saturating_add(1);
    EventRetention {
        age_ms: keep.age_ms.max(keep.recovery_ms).max(cursor_age_ms),
        count: events_after_cursor.saturating_add(keep.count).max(recent_events),
        // No byte limit is needed: the count limit bounds the size, and the state machine has a size limit of its own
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

    fn event_id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    /// Returns a state with this many segments, one per hour. Each Raft log entry has one event. The clock is one hour and 1 ms
    /// past the newest event.
    fn state_with_segments(segments: u64) -> State {
        let size = u64::from(SEGMENT_EVENTS);
        let rows = (0..segments).map(|n| {
            Row::Segment(SegmentRecord {
                first: event_id(n * size + 1),
                last: event_id((n + 1) * size),
                count: SEGMENT_EVENTS,
                bytes: 100 * size,
                newest: Millis((n + 1) * 3_600_000),
                chain: None,
            })
        });
        let now = Millis((segments + 1) * 3_600_000 + 1);
        let clock = Row::Clock(ClockRecord { now, retention_now: now, ..ClockRecord::default() });
        State::from_rows(rows.chain([clock]))
    }

    /// The first event that the state machine would keep under `retention`.
    fn first_kept(state: &State, retention: EventRetention) -> EventId {
        let mut remaining_events = state.event_totals().count;
        // The state has a separate clock for deciding which data is old enough to delete. In these tests it equals `now`.
        let age_clock = state.clock().retention_now;
        let mut segments = state.segments();
        loop {
            let segment = segments.next().unwrap();
            let is_too_old = retention.age_ms != 0 && segment.newest < age_clock.minus(retention.age_ms);
            if !(is_too_old || (retention.count != 0 && remaining_events > retention.count)) {
                return segment.first;
            }
            remaining_events -= u64::from(segment.count);
        }
    }

    /// A cursor at the end of the given segment, counted from 1.
    fn cursor_after_segment(segment: u64) -> Option<PostgresCursor> {
        Some(PostgresCursor {
            last_event: event_id(segment * u64::from(SEGMENT_EVENTS)),
            at: Millis(segment * 3_600_000),
        })
    }

    #[test]
    fn p27_no_event_after_the_cursor_is_trimmed() {
        let state = state_with_segments(400);
        for segment in [0, 1, 100, 399, 400] {
            let retention = trim_limits(&state, cursor_after_segment(segment), KEEP);
            let kept = first_kept(&state, retention);
            let after_cursor = segment * u64::from(SEGMENT_EVENTS) + 1;
            assert!(
                kept.index <= after_cursor,
                "with the cursor after segment {segment}, the first kept event is {kept}"
            );
        }
    }

    #[test]
    fn p27_events_in_postgres_are_trimmed_except_for_the_keep_window() {
        let state = state_with_segments(400);
        // The count limit keeps two segments.
        let retention =
            trim_limits(&state, cursor_after_segment(400), KeepWindow { age_ms: 365 * DAY_MS, ..KEEP });
        assert_eq!(first_kept(&state, retention), event_id(398 * 1024 + 1));
        // An age limit of ten hours keeps nine segments, because the newest segment is already an hour old.
        let window = KeepWindow { age_ms: 10 * 3_600_000, count: u64::MAX, ..KEEP };
        assert_eq!(
            first_kept(&state, trim_limits(&state, cursor_after_segment(400), window)),
            event_id(391 * 1024 + 1)
        );
    }

    #[test]
    fn p27_events_newer_than_recovery_ms_are_kept_regardless_of_the_count_limit() {
        let state = state_with_segments(400);
        let window = KeepWindow { recovery_ms: 24 * 3_600_000, ..KEEP };
        let kept = first_kept(&state, trim_limits(&state, cursor_after_segment(400), window));
        assert!(kept.index <= 378 * 1024 + 1, "{kept}");
    }

    #[test]
    fn p27_without_a_known_cursor_nothing_is_trimmed() {
        let state = state_with_segments(3);
        assert_eq!(trim_limits(&state, None, KEEP), NO_LIMITS);
        assert_eq!(first_kept(&state, NO_LIMITS), event_id(1));
    }
}
