//! The sans-I/O logic of `cluster clock reset` on the node that is asked (P4).

use std::time::Duration;

use stratavore_model::command::ResetClock;
use stratavore_model::{Command, Millis, REVISED_SINCE, State};
use uuid::Uuid;

use crate::health::clock::OFF_MS;

/// Entries that the leader's loops decided by the wrong time arrive at most this long after the reset, and bring that time back; the
/// clock is then reset again, at most this many times.
pub const DECIDED_WITHIN: Duration = Duration::from_millis(200);
pub const RESETS_MAX: u8 = 5;

/// The request id for a request whose very point is that no time can be trusted: the same for the same request and attempt, and without
/// the timestamp for which a uuid v7 can be refused (P25).
fn timeless(request_id: Uuid, attempt: u8) -> Uuid {
    let mut bytes = request_id.into_bytes();
    bytes[15] ^= attempt;
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// The command that a node whose clock shows `own` proposes, and its request id.
#[must_use]
pub fn reset(state: &State, own: Millis, request_id: Uuid, attempt: u8) -> (Uuid, Command) {
    let command = |to| Command::ResetClock(ResetClock { to });
    if state.is_at(REVISED_SINCE) {
        return (timeless(request_id, attempt), command(ResetClock::BY_LEADER));
    }
    // Each attempt names another time, so it is another request.
    let named = Uuid::from_u128(request_id.as_u128() ^ u128::from(own.0));
    (timeless(named, attempt), command(own))
}

/// Whether the cluster's time is still ahead of a node's clock that shows `own`.
#[must_use]
pub fn is_ahead(state: &State, own: Millis) -> bool {
    state.now() > own.plus(OFF_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p25_before_version_6_a_retry_that_names_another_time_is_no_conflict() {
        let (state, id) = (State::new(), Uuid::now_v7());
        let [one, same, later] = [5000, 5000, 5001].map(|own| reset(&state, Millis(own), id, 0));
        assert_eq!(one, same);
        assert!(one.0 != later.0 && one.1 != later.1);
    }

    #[test]
    fn p25_a_retry_has_the_same_timeless_id_and_a_further_attempt_another() {
        let (one, other) = (Uuid::now_v7(), Uuid::now_v7());
        assert_eq!(timeless(one, 0), timeless(one, 0));
        let made = [timeless(one, 0), timeless(one, 1), timeless(other, 0)];
        assert_eq!(made.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
        assert!(made.iter().all(|id| id.get_version_num() == 8));
    }
}
