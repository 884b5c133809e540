//! Lets a node that is barred from leading win an election when no other node can.
//!
//! A node is barred, for example, while its state differs from the majority's (rule P24 in docs/protocol.md), and it then does not
//! campaign. But if it is the only running node with the last committed entry, no other node can be elected. Its log and its vote are
//! intact, so it campaigns anyway, replicates its log and transfers leadership at once. The leader's background tasks do not start
//! meanwhile, because they also check [`Handle::may_lead`].

use std::sync::Weak;
use std::time::Duration;

use crate::client::handle::{Handle, Shared};

/// How many maximum election timeouts to wait without a leader. By then any other node that can win has done so. Agents are sent to other
/// nodes earlier than this, so that they do not wait for the fallback.
const TIMEOUTS_BEFORE_CAMPAIGN: u32 = 5;

/// How often to check within one maximum election timeout.
const CHECKS_PER_TIMEOUT: u32 = 2;

/// Runs for the node's lifetime, because the node can be barred from leading at any time. `shared` is the state behind the node's
/// [`Handle`]s; the task ends when that state is dropped.
pub(crate) async fn run(shared: Weak<Shared>, election_timeout_max: Duration) {
    loop {
        tokio::time::sleep(election_timeout_max / CHECKS_PER_TIMEOUT).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.core.may_lead() {
            campaign_or_transfer(&Handle::from_shared(shared), election_timeout_max).await;
        }
    }
}

async fn campaign_or_transfer(handle: &Handle, election_timeout_max: Duration) {
    if handle.core().current_leadership().is_leader {
        // `None` names no particular successor.
        match handle.transfer_leadership(None).await {
            Ok(leader) => tracing::info!(%leader, "another node has caught up with this one and leads"),
            Err(error) => tracing::warn!(%error, "this node leads temporarily although it is not eligible"),
        }
        return;
    }
    // `since_confirmed` is the time since a leader last confirmed this node's state, or since the node started.
    if handle.since_confirmed() < TIMEOUTS_BEFORE_CAMPAIGN * election_timeout_max {
        return;
    }
    tracing::warn!(
        "no other node was elected in time: this node campaigns, to replicate its log and then hand over"
    );
    // `true` asks for a pre-vote, so that a node that is merely cut off does not depose a working leader.
    if let Err(error) = handle.raft().trigger().elect(true).await {
        tracing::debug!(%error, "no campaign");
    }
}

#[cfg(test)]
mod tests {
    use stratavore_model::NodeId;

    use crate::tests::three_nodes::{TIMEOUT, assert_same_state, cluster, propose, wait_until_applied};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p24_a_barred_node_with_the_newest_log_is_elected_and_transfers_leadership() {
        let mut nodes = cluster().await;
        nodes.get_mut(&2).unwrap().stop().await;
        let last = propose(nodes[&1].handle(), 10..20).await;
        wait_until_applied(&nodes[&3], last).await;
        nodes[&3].handle().set_may_lead(false);
        nodes.get_mut(&1).unwrap().stop().await;
        nodes.get_mut(&2).unwrap().restart().await;
        // Node 2 lacks committed entries, and node 3 does not campaign.
        for id in [2, 3] {
            let mut leadership = nodes[&id].handle().leadership();
            let node_2_leads = leadership.wait_for(|current| current.leader == Some(NodeId(2)));
            tokio::time::timeout(TIMEOUT, node_2_leads).await.expect("node 2 leads in the end").unwrap();
        }
        let last = propose(nodes[&2].handle(), 20..25).await;
        assert_same_state(&nodes[&2], &nodes[&3], last).await;
        assert!(!nodes[&3].handle().may_lead() && !nodes[&3].handle().leadership().borrow().is_leader);
    }
}
