//! Lets a node that is unwilling to lead win an election when no other node can.
//!
//! A node is *unwilling to lead*, for example, while its copy of the replicated state differs from that of the majority (rule P24
//! in docs/internals/protocol.md). Such a node normally does not campaign. But if it is the only running node that has the last committed
//! entry, no other node can be elected. Only the node's state is suspect, not its Raft log or its stored vote. It therefore
//! campaigns anyway, replicates its log, and transfers leadership at once. While it leads, the background tasks of a leader do
//! not start, because they check [`Handle::is_willing_to_lead`].

use std::sync::Weak;
use std::time::Duration;

use crate::client::handle::{Handle, Shared};

/// How long to be without a leader before campaigning, in multiples of the maximum election timeout. By then, any other node that
/// can win has done so.
const TIMEOUTS_BEFORE_CAMPAIGN: u32 = 5;

/// How many times [`run`] checks this node within one maximum election timeout.
const CHECKS_PER_TIMEOUT: u32 = 2;

/// Runs for the node's lifetime, because the node can become unwilling to lead at any time. `shared` is the data that the node's
/// [`Handle`]s share. The task ends when that data is dropped.
pub(crate) async fn run(shared: Weak<Shared>, election_timeout_max: Duration) {
    loop {
        tokio::time::sleep(election_timeout_max / CHECKS_PER_TIMEOUT).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.core.is_willing_to_lead() {
            campaign_or_transfer(&Handle::from_shared(shared), election_timeout_max).await;
        }
    }
}

async fn campaign_or_transfer(handle: &Handle, election_timeout_max: Duration) {
    if handle.core().current_leadership().is_leader {
        // `None` names no particular successor.
        match handle.transfer_leadership(None).await {
            Ok(leader) => {
                tracing::info!(%leader, "another node has caught up with this node and is now the leader")
            }
            Err(error) => {
                tracing::warn!(%error, "cannot transfer leadership yet; this node stays the leader although it should not lead")
            }
        }
        return;
    }
    // `since_confirmed` measures how long this node has been without a leader: it is the time since a leader last confirmed that
    // this node is up to date. If no leader has done so yet, it is the time since the node started.
    if handle.since_confirmed() < TIMEOUTS_BEFORE_CAMPAIGN * election_timeout_max {
        return;
    }
    tracing::warn!(
        "no other node was elected in time: this node campaigns, to replicate its log and then transfer leadership"
    );
    // With a pre-vote, a node that is merely cut off from the others does not depose a working leader.
    let pre_vote = true;
    if let Err(error) = handle.raft().trigger().elect(pre_vote).await {
        tracing::debug!(%error, "cannot start an election");
    }
}

#[cfg(test)]
mod tests {
    use stratavore_model::NodeId;

    use crate::tests::three_nodes::{TIMEOUT, assert_same_state, cluster, propose, wait_until_applied};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p24_an_unwilling_node_with_the_newest_log_is_elected_and_transfers_leadership() {
        // Start three nodes, with node 1 as the leader. Node 2 is stopped while ten more entries are committed.
        let mut nodes = cluster().await;
        nodes.get_mut(&2).unwrap().stop().await;
        let last_index = propose(nodes[&1].handle(), 10..20).await;
        wait_until_applied(&nodes[&3], last_index).await;
        nodes[&3].handle().set_willing_to_lead(false);
        nodes.get_mut(&1).unwrap().stop().await;
        nodes.get_mut(&2).unwrap().restart().await;
        // Node 2 cannot win, because it lacks committed entries. Node 3, which is unwilling to lead, must therefore win first,
        // replicate its log, and transfer leadership to node 2.
        for id in [2, 3] {
            let mut leadership = nodes[&id].handle().leadership();
            let node_2_leads = leadership.wait_for(|current| current.leader == Some(NodeId(2)));
            tokio::time::timeout(TIMEOUT, node_2_leads)
                .await
                .expect("node 2 should become the leader")
                .unwrap();
        }
        let last_index = propose(nodes[&2].handle(), 20..25).await;
        assert_same_state(&nodes[&2], &nodes[&3], last_index).await;
        assert!(
            !nodes[&3].handle().is_willing_to_lead() && !nodes[&3].handle().leadership().borrow().is_leader
        );
    }
}
