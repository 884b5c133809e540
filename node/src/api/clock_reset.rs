//! The logic of `stratavore cluster clock reset`, without I/O. The cluster's time is part of the replicated state and normally never goes
//! back, so one node with a clock in the future leaves it too far ahead. The reset lowers it again (rule P4 in docs/protocol.md).

use std::time::Duration;

use stratavore_model::command::ResetClock;
use stratavore_model::{Command, Millis, State, VERSION_6};
use uuid::Uuid;

use crate::health::clock::OFF_MS;

/// The wait before checking that a reset has lasted. Entries that the leader stamped with the wrong time before the reset arrive within
/// this time, and raise the cluster's time again.
pub const DECIDED_WITHIN: Duration = Duration::from_millis(200);
/// How often the reset is repeated if such entries have undone it.
pub const RESETS_MAX: u8 = 5;

/// Derives a request id that contains no timestamp. The cluster refuses a UUID v7 whose timestamp looks too old (rule P25), and here the
/// cluster's time is wrong. The result is the same for the same request and attempt.
fn id_without_timestamp(request_id: Uuid, attempt: u8) -> Uuid {
    let mut bytes = request_id.into_bytes();
    bytes[15] ^= attempt;
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// Returns the request id and the command for one attempt to reset the clock. `node_time` is the time of this node's clock.
#[must_use]
pub fn reset(state: &State, node_time: Millis, request_id: Uuid, attempt: u8) -> (Uuid, Command) {
    let command = |to| Command::ResetClock(ResetClock { to });
    if state.is_at(VERSION_6) {
        // `BY_LEADER` is a placeholder for the leader's time, so every retry has the same content.
        return (id_without_timestamp(request_id, attempt), command(ResetClock::BY_LEADER));
    }
    // In older cluster versions the command contains the time. A retry then has different content, so it needs a different request id.
    let id_for_time = Uuid::from_u128(request_id.as_u128() ^ u128::from(node_time.0));
    (id_without_timestamp(id_for_time, attempt), command(node_time))
}

/// Whether the cluster's time is more than `OFF_MS`, the tolerated clock error, ahead of `node_time`, this node's clock.
#[must_use]
pub fn is_ahead(state: &State, node_time: Millis) -> bool {
    state.now() > node_time.plus(OFF_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p25_before_version_6_a_retry_that_names_another_time_is_no_conflict() {
        let (state, id) = (State::new(), Uuid::now_v7());
        let [one, same, later] = [5000, 5000, 5001].map(|node_time| reset(&state, Millis(node_time), id, 0));
        assert_eq!(one, same);
        assert!(one.0 != later.0 && one.1 != later.1);
    }

    #[test]
    fn p25_a_retry_has_the_same_id_and_a_further_attempt_has_a_new_one() {
        let (one, other) = (Uuid::now_v7(), Uuid::now_v7());
        assert_eq!(id_without_timestamp(one, 0), id_without_timestamp(one, 0));
        let made =
            [id_without_timestamp(one, 0), id_without_timestamp(one, 1), id_without_timestamp(other, 0)];
        assert_eq!(made.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
        assert!(made.iter().all(|id| id.get_version_num() == 8));
    }
}
