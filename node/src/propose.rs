//! Proposes a Raft entry repeatedly until it is committed, so that callers do not notice a leader election.

use std::time::{Duration, Instant};

use stratavore_model::Entry;
use stratavore_raft::{Applied, Handle, ProposeError};

use crate::convert::id;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Proposes `entry` until its outcome is known. A retry may commit the entry twice, so it must be idempotent:
/// either it has a request id, by which the cluster recognises a repetition (rule P25 in docs/protocol.md), or
/// it is a host's report about a runner. Dropping the future stops the retries.
///
/// # Errors
/// A permanent error, or the last error when `max_wait` is over.
pub(crate) async fn until_committed(
    raft: &Handle,
    mut entry: Entry,
    max_wait: Duration,
) -> Result<Applied, ProposeError> {
    let deadline = Instant::now() + max_wait;
    loop {
        let error = match raft.propose(entry.clone()).await {
            Ok(applied) => return Ok(applied),
            Err(error) => error,
        };
        if !is_transient(&error) || Instant::now() >= deadline {
            return Err(error);
        }
        tracing::debug!(%error, command = entry.command.name(), "proposed again");
        tokio::time::sleep(RETRY_PAUSE).await;
        // The entry carries the wall time of its proposal.
        entry.at = id::now();
    }
}

/// Whether another attempt may succeed: an election is in progress, or the answer was lost.
pub(crate) const fn is_transient(error: &ProposeError) -> bool {
    matches!(error, ProposeError::NotLeader { .. } | ProposeError::Unknown(_))
}
