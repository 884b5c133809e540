//! A rate-limited wait for the next change of the applied Raft state, for background loops that need not
//! react at once.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The shortest time between two wake-ups. The data that such loops watch, such as the list of nodes, changes
/// rarely.
const PAUSE: Duration = Duration::from_millis(500);

/// Sleeps for `PAUSE`, and then until `applied` has changed since it was last seen. Returns false if the
/// caller should stop.
pub(crate) async fn next(applied: &mut watch::Receiver<u64>, stop: &CancellationToken) -> bool {
    let changed = async {
        tokio::time::sleep(PAUSE).await;
        applied.changed().await
    };
    tokio::select! {
        () = stop.cancelled() => false,
        changed = changed => changed.is_ok(),
    }
}
