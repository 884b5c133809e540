//! What a node does before it stops: hand over.

use std::time::Duration;

use stratavore_raft::Handle;

/// A hand-over takes a round trip; longer means that no node can take over, and the stop must not wait for that.
const HAND_OVER_GRACE: Duration = Duration::from_secs(3);

/// A planned stop costs no election.
pub(crate) async fn hand_over(raft: &Handle) {
    let alone = raft.membership().voters().count() <= 1;
    if alone || !raft.leadership().borrow().me {
        return;
    }
    match tokio::time::timeout(HAND_OVER_GRACE, raft.transfer_leadership(None)).await {
        Ok(Ok(leader)) => tracing::info!(%leader, "leadership handed over"),
        Ok(Err(error)) => tracing::warn!(%error, "stopping while leading"),
        Err(_) => tracing::warn!("stopping while leading: nobody took over in time"),
    }
}
