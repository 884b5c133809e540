//! The logic of `stratavore cluster clock reset`, without I/O. The cluster's time is part of the replicated state and normally
//! never goes back. If a node's clock was once set to the future, the cluster's time therefore stays too far ahead, even after
//! that clock is corrected. The reset lowers the cluster's time again (rule P4 in docs/internals/protocol.md).
//!
//! One request can make several *attempts*, each with its own Raft command. A *retry* is the client sending the same request
//! again.

use std::time::Duration;

use stratavore_model::command::ResetClock;
use stratavore_model::{Command, Millis, State};
use uuid::Uuid;

use crate::health::clock::SKEW_TOLERANCE_MS;

/// How long to wait after an attempt before checking the cluster's time again. Log entries that got a wrong timestamp before the
/// reset can still be in flight. They are applied within this delay, and undo the reset by raising the cluster's time.
pub const RECHECK_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of attempts after the first. Another attempt is made whenever entries in flight have undone the reset.
pub const EXTRA_ATTEMPTS_MAX: u8 = 5;

/// Derives an id without a timestamp. The same request and attempt always give the same id. A normal request id is a UUID v7, which
/// the cluster refuses if its timestamp is too far behind the cluster's time (rule P25). While the cluster's time is ahead, even a
/// new UUID v7 can look that old.
fn id_without_timestamp(request_id: Uuid, attempt: u8) -> Uuid {
    let mut bytes = request_id.into_bytes();
    bytes[15] ^= attempt;
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// Returns the request id and the command for one attempt to reset the clock.
#[must_use]
pub fn build_reset_command(request_id: Uuid, attempt: u8) -> (Uuid, Command) {
    // `LEADER_TIME` is a placeholder that the leader replaces with its own time, so every retry has the same command.
    (
        id_without_timestamp(request_id, attempt),
        Command::ResetClock(ResetClock { to: ResetClock::LEADER_TIME }),
    )
}

/// Whether the cluster's time is ahead of `node_time`, this node's clock, by more than the tolerated clock error.
#[must_use]
pub fn is_cluster_time_ahead(state: &State, node_time: Millis) -> bool {
    state.now() > node_time.plus(SKEW_TOLERANCE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p25_a_retry_has_the_same_id_and_a_further_attempt_has_a_new_one() {
        let (request, other_request) = (Uuid::now_v7(), Uuid::now_v7());
        assert_eq!(id_without_timestamp(request, 0), id_without_timestamp(request, 0));
        let ids = [
            id_without_timestamp(request, 0),
            id_without_timestamp(request, 1),
            id_without_timestamp(other_request, 0),
        ];
        assert_eq!(ids.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
        assert!(ids.iter().all(|id| id.get_version_num() == 8));
    }
}
