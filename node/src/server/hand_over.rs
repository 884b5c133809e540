//! Transfers Raft leadership to another node before this one stops, so that the cluster need not wait for an
//! election.

use std::time::Duration;

use stratavore_raft::Handle;

/// A transfer takes one round trip. If it takes longer, no node can take over, and the stop must not wait.
const HAND_OVER_GRACE: Duration = Duration::from_secs(3);

/// Transfers leadership if this node leads and there is another voter.
pub(crate) async fn hand_over(raft: &Handle) {
    let alone = raft.membership().voters().count() <= 1;
    if alone || !raft.leadership().borrow().is_leader {
        return;
    }
    match tokio::time::timeout(HAND_OVER_GRACE, raft.transfer_leadership(None)).await {
        Ok(Ok(leader)) => tracing::info!(%leader, "leadership handed over"),
        Ok(Err(error)) => tracing::warn!(%error, "stopping while leading"),
        Err(_) => tracing::warn!("stopping while leading: nobody took over in time"),
    }
}
