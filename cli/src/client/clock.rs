//! Helpers for retrying a request that the cluster refused because this machine's clock is wrong. A request id is a UUIDv7 and so
//! contains the time of its creation; the cluster refuses ids that are too far from its own time.

use std::time::Duration;

pub(super) use stratavore_cli::clock_skew::cluster_time_from_refusal;
use uuid::{NoContext, Timestamp, Uuid};

use crate::view;

/// Creates a request id that contains the given time instead of this machine's.
pub(super) fn request_id_at(unix_ms: u64) -> Uuid {
    let since_1970 = Duration::from_millis(unix_ms);
    Uuid::new_v7(Timestamp::from_unix(NoContext, since_1970.as_secs(), since_1970.subsec_nanos()))
}

/// Warns that this machine's clock differs from the cluster's. The warning says how to correct either clock, because only the
/// user can know which one is wrong.
pub(super) fn warn_of_skew(cluster_ms: u64) {
    let local_ms = jiff::Timestamp::now().as_millisecond();
    let ahead_ms = local_ms.saturating_sub(i64::try_from(cluster_ms).unwrap_or(i64::MAX));
    let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
    let difference = view::time::format_duration(ahead_ms.saturating_abs());
    view::print_message(&format!(
        "note: this machine's clock is {difference} {direction} the cluster's time. Correct this machine's clock or, if \
         the cluster's time is wrong, run `stratavore cluster clock reset`"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_contains_the_given_time() {
        let id = request_id_at(1_700_000_000_123);
        assert_eq!((id.get_version_num(), id.as_u128() >> 80), (7, 1_700_000_000_123));
        assert_ne!(id, request_id_at(1_700_000_000_123));
    }
}
