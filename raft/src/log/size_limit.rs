//! Keeps the Raft log within its size limit in bytes. openraft itself limits only the number of entries.

use std::time::Duration;

use crate::client::handle::Raft;
use crate::log::store::LogStore;

/// How long to wait for a snapshot or a purge. Each normally takes milliseconds. After a timeout, the next entry that is appended
/// to the log triggers another attempt.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until openraft stops. Whenever the log exceeds its limit, the loop takes a snapshot and purges the oldest entries.
pub(crate) async fn run(raft: Raft, log: LogStore) {
    loop {
        // The index up to which entries must be purged.
        let purge_index = log.wait_until_over_limit().await;
        tracing::info!(upto = purge_index, "the log has outgrown its size limit and is being purged");
        // Take a snapshot first, because only entries that a snapshot covers can be purged.
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        let reaches_purge_index =
            |id: Option<crate::types::LogId>| id.is_some_and(|id| id.index() >= purge_index);
        let waiter = raft.wait(Some(STEP_TIMEOUT));
        if let Err(error) = waiter
            .metrics(
                |metrics| reaches_purge_index(metrics.snapshot),
                "a snapshot that covers the entries to purge",
            )
            .await
        {
            tracing::warn!(%error, "the log stays above its size limit for now");
            continue;
        }
        if raft.trigger().purge_log(purge_index).await.is_err() {
            return;
        }
        if let Err(error) = waiter.metrics(|metrics| reaches_purge_index(metrics.purged), "the purge").await {
            tracing::warn!(%error, "the log stays above its size limit for now");
        }
    }
}
