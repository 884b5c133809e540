//! P24: a node that may not lead does not campaign; but if it is the only running node with the last committed entry, no other can be
//! elected. Its log and its vote are intact, so it is then elected anyway, to replicate its log to another node and hand over
//! immediately. Leader-only work does not start meanwhile: it checks [`Handle::may_lead`] too.

use std::sync::Weak;
use std::time::Duration;

use crate::client::handle::{Handle, Shared};

/// After this many of the longest election timeouts without a leader, any other node that can win has done so. Longer than the time
/// after which agents are disconnected, since an agent is better off elsewhere than waiting for this.
const TIMEOUTS: u32 = 5;

/// Checks per such timeout.
const LOOKS: u32 = 2;

/// Runs for the node's lifetime: whether it may lead can change at any time.
pub(crate) async fn run(shared: Weak<Shared>, election_max: Duration) {
    loop {
        tokio::time::sleep(election_max / LOOKS).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.core.may_lead() {
            step(&Handle::of(shared), election_max).await;
        }
    }
}

async fn step(handle: &Handle, election_max: Duration) {
    if handle.core().now().me {
        match handle.transfer_leadership(None).await {
            Ok(leader) => tracing::info!(%leader, "another node has caught up with this one and leads"),
            Err(error) => tracing::warn!(%error, "this node leads temporarily although it is not eligible"),
        }
        return;
    }
    if handle.since_confirmed() < TIMEOUTS * election_max {
        return;
    }
    tracing::warn!(
        "no other node was elected in time: this node campaigns, to replicate its log and then hand over"
    );
    // With a pre-vote, so that it disturbs no leader that it merely does not hear.
    if let Err(error) = handle.raft().trigger().elect(true).await {
        tracing::debug!(%error, "no campaign");
    }
}

#[cfg(test)]
mod tests {
    use stratavore_model::NodeId;

    use crate::tests::three_nodes::{TIMEOUT, agree, cluster, propose, reaches};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p24_the_only_holder_of_a_committed_entry_is_elected_to_hand_it_over() {
        let mut nodes = cluster().await;
        nodes.get_mut(&2).unwrap().stop().await;
        let last = propose(nodes[&1].handle(), 10..20).await;
        reaches(&nodes[&3], last).await;
        nodes[&3].handle().set_may_lead(false);
        nodes.get_mut(&1).unwrap().stop().await;
        nodes.get_mut(&2).unwrap().restart().await;
        // Node 2 lacks committed entries, and node 3 does not campaign.
        for id in [2, 3] {
            let mut leadership = nodes[&id].handle().leadership();
            let other = leadership.wait_for(|now| now.leader == Some(NodeId(2)));
            tokio::time::timeout(TIMEOUT, other).await.expect("node 2 leads in the end").unwrap();
        }
        let last = propose(nodes[&2].handle(), 20..25).await;
        agree(&nodes[&2], &nodes[&3], last).await;
        assert!(!nodes[&3].handle().may_lead() && !nodes[&3].handle().leadership().borrow().me);
    }
}
