//! Lets a non-urgent loop follow the applied state.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Checks at most this often under load: the data followed this way (nodes, removed keys) changes in minutes.
const PAUSE: Duration = Duration::from_millis(500);

/// Waits until something was applied since the last check, plus a pause; false when it is time to stop.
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
