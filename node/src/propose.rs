//! Proposes a Raft entry repeatedly until it is committed, so that callers do not notice a leader election.

use std::time::{Duration, Instant};

use stratavore_model::Entry;
use stratavore_raft::{Applied, Handle, ProposeError};

use crate::convert::id;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Proposes `entry` until its outcome is known. Dropping the future stops the retries.
///
/// A retry might commit the entry twice, so the entry must be idempotent. These kinds of entry qualify:
///
/// - an entry with a request id, by which the cluster recognises a repetition (rule P25 in docs/internals/protocol.md);
/// - a host's report on the state of one of its runners.
///
/// # Errors
/// Returns a permanent error at once. Returns a transient error only after `max_wait` has passed.
pub(crate) async fn propose_until_committed(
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
        tracing::debug!(%error, command = entry.command.name(), "the proposal failed and will be retried");
        tokio::time::sleep(RETRY_PAUSE).await;
        // `at` is the wall-clock time of the proposal, so it is updated for each attempt.
        entry.at = id::now();
    }
}

/// Whether another attempt might succeed, because an election is in progress or the leader's response was lost.
pub(crate) const fn is_transient(error: &ProposeError) -> bool {
    matches!(error, ProposeError::NotLeader { .. } | ProposeError::Unknown(_))
}
