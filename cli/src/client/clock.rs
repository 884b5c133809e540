//! Retries a change that was refused because of this machine's clock, using the cluster's time.

use std::time::Duration;

pub(super) use stratavore_cli::clock_skew::told_by;
use uuid::{NoContext, Timestamp, Uuid};

use crate::view;

/// A request id as this machine would make it if its clock showed the cluster's time.
pub(super) fn request_id_at(unix_ms: u64) -> Uuid {
    let since = Duration::from_millis(unix_ms);
    Uuid::new_v7(Timestamp::from_unix(NoContext, since.as_secs(), since.subsec_nanos()))
}

/// Warns the user, who alone can know which clock is right.
pub(super) fn tell(cluster_ms: u64) {
    let own = jiff::Timestamp::now().as_millisecond();
    let ahead = own.saturating_sub(i64::try_from(cluster_ms).unwrap_or(i64::MAX));
    let side = if ahead < 0 { "behind" } else { "ahead of" };
    let by = view::time::span(ahead.saturating_abs());
    view::tell(&format!(
        "note: this machine's clock is {by} {side} the cluster's time: set it, or if it is right, run `stratavore cluster \
         clock reset`"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_the_time_that_was_asked_for() {
        let id = request_id_at(1_700_000_000_123);
        assert_eq!((id.get_version_num(), id.as_u128() >> 80), (7, 1_700_000_000_123));
        assert_ne!(id, request_id_at(1_700_000_000_123));
    }
}
