//! Lets a background loop wait until this node has applied more entries of the Raft log. The wait is rate-limited, so it suits
//! loops that need not react at once.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The minimum time between two wake-ups. The delay does no harm, because these loops watch data that rarely changes, such as the
/// list of nodes.
const WAKE_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Sleeps for `WAKE_INTERVAL_MIN`, and then waits until `applied_index` differs from the value that the caller last saw.
/// `applied_index` is the index of the last applied Raft entry. Returns false if the caller should stop.
pub(crate) async fn wait_for_change(
    applied_index: &mut watch::Receiver<u64>,
    stop: &CancellationToken,
) -> bool {
    let next_change = async {
        tokio::time::sleep(WAKE_INTERVAL_MIN).await;
        applied_index.changed().await
    };
    tokio::select! {
        () = stop.cancelled() => false,
        result = next_change => result.is_ok(),
    }
}
