//! Proposals that outlive elections: retries the same entry until it is committed, or the caller's timeout expires.

use std::time::{Duration, Instant};

use stratavore_model::Entry;
use stratavore_raft::{Applied, Handle, ProposeError};

use crate::convert::id;

/// Between two attempts; an election takes seconds.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Proposes `entry` until its outcome is known. Only for entries that may be applied twice: those of a request id
/// (P25), and reports, which are idempotent by runner, epoch and revision. Dropping the future ends it.
///
/// # Errors
/// A permanent error, or the last error when `max_wait` is over.
pub(crate) async fn until_committed(
    raft: &Handle,
    mut entry: Entry,
    max_wait: Duration,
) -> Result<Applied, ProposeError> {
    let give_up = Instant::now() + max_wait;
    loop {
        let error = match raft.propose(entry.clone()).await {
            Ok(applied) => return Ok(applied),
            Err(error) => error,
        };
        if !may_pass(&error) || Instant::now() >= give_up {
            return Err(error);
        }
        tracing::debug!(%error, command = entry.command.name(), "proposed again");
        tokio::time::sleep(RETRY_PAUSE).await;
        entry.at = id::now();
    }
}

/// Whether another attempt may succeed: an election is in progress, or the answer was lost.
pub(crate) const fn may_pass(error: &ProposeError) -> bool {
    matches!(error, ProposeError::NotLeader { .. } | ProposeError::Unknown(_))
}
