//! When this node is about to stop, it transfers Raft leadership to another node, so that the cluster need not wait for an
//! election.

use std::time::Duration;

use stratavore_raft::Handle;

/// A transfer normally takes one round trip. If it has not finished after this time, probably no node can take over, and the
/// shutdown continues without the transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Transfers leadership if this node leads and there is another voter.
pub(crate) async fn hand_over_leadership(raft: &Handle) {
    let is_only_voter = raft.membership().voters().count() <= 1;
    if is_only_voter || !raft.leadership().borrow().is_leader {
        return;
    }
    match tokio::time::timeout(TRANSFER_TIMEOUT, raft.transfer_leadership(None)).await {
        Ok(Ok(leader)) => tracing::info!(%leader, "leadership handed over"),
        Ok(Err(error)) => tracing::warn!(%error, "leadership transfer failed; stopping anyway"),
        Err(_) => tracing::warn!("leadership transfer timed out; stopping anyway"),
    }
}
