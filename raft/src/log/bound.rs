//! Keeps the Raft log within its size limit in bytes. openraft itself limits only the number of entries.

use std::time::Duration;

use crate::client::handle::Raft;
use crate::log::store::LogStore;

/// How long to wait for a snapshot or a purge. Each normally takes milliseconds. After a timeout, the next append triggers another
/// attempt.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until openraft stops. Whenever the log exceeds its limit, this takes a snapshot and purges the oldest entries.
pub(crate) async fn run(raft: Raft, log: LogStore) {
    loop {
        // The index up to which entries must be purged. Only entries that a snapshot covers can be purged.
        let upto = log.wait_until_over_bound().await;
        tracing::info!(upto, "the log has outgrown its size limit and is being purged");
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        let is_far_enough = |id: Option<crate::types::LogId>| id.is_some_and(|id| id.index() >= upto);
        let wait = raft.wait(Some(STEP_TIMEOUT));
        if let Err(error) =
            wait.metrics(|metrics| is_far_enough(metrics.snapshot), "a snapshot to purge behind").await
        {
            tracing::warn!(%error, "the log stays above its size limit for now");
            continue;
        }
        if raft.trigger().purge_log(upto).await.is_err() {
            return;
        }
        if let Err(error) = wait.metrics(|metrics| is_far_enough(metrics.purged), "the purge").await {
            tracing::warn!(%error, "the log stays above its size limit for now");
        }
    }
}
